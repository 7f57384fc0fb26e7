package archtest

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// relativeLink matches a Markdown link without a scheme and captures its file.
var relativeLink = regexp.MustCompile(`\]\(([^:)#\s]+)(?:#[^)]*)?\)`)

func TestDocumentationLinks(t *testing.T) {
	repo := os.DirFS("../..")
	err := fs.WalkDir(repo, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != "." && strings.HasPrefix(d.Name(), "."):
			return fs.SkipDir
		case path.Ext(name) != ".md":
			return nil
		}
		page, err := fs.ReadFile(repo, name)
		for _, link := range relativeLink.FindAllStringSubmatch(string(page), -1) {
			if _, err := fs.Stat(repo, path.Join(path.Dir(name), link[1])); err != nil {
				t.Errorf("%s: broken link to %s", name, link[1])
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
