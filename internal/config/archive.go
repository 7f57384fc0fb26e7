package config

import (
	"fmt"
)

func checkArchive(c Config) *problem {
	u, err := ParseURI(c.Archive)
	switch {
	case c.Archive == "":
		return nil
	case err != nil || u.Dir != "" || u.Traits().Commits:
		what := fmt.Sprintf("the archive %q is not a prefix in a bucket", c.Archive)
		return &problem{[]string{"archive"}, what, "use the form s3://BUCKET/PREFIX"}
	case !c.Writable:
		return &problem{[]string{"archive"}, "a read-only mount has no changes to archive", "mount with --writable"}
	}
	return nil
}
