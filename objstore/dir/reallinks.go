package dir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// LinkNames implements [objstore.Inspector].
func (in Inspector) LinkNames(dir, known string) (names map[string]bool, stamp string, _ error) {
	info, err := os.Stat(in.path(dir))
	if err != nil {
		return nil, "", fail(objstore.OpList, dir, err)
	}
	if changed := changeTime(info); time.Since(changed) > tickOf(changed) { // otherwise it may change again unnoticed
		stamp = fmt.Sprint(etagOf(info), changed.UnixNano())
	}
	if stamp != "" && stamp == known {
		return nil, stamp, nil
	}
	f, err := os.OpenFile(in.path(dir), os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return nil, "", fail(objstore.OpList, dir, err)
	}
	defer f.Close()
	names = make(map[string]bool)
	for {
		entries, err := f.ReadDir(scanBatch)
		for _, e := range entries {
			if e.Type()&fs.ModeSymlink != 0 {
				names[e.Name()] = true
			}
		}
		if errors.Is(err, io.EOF) {
			return names, stamp, nil
		}
		if err != nil {
			return nil, "", fail(objstore.OpList, dir, err)
		}
	}
}

// Link implements [objstore.Inspector]. It returns false for a dangling link, which the store reports itself.
func (in Inspector) Link(prefix, key string) (link objstore.RealLink, _ bool) {
	stat, err := os.Lstat(in.path(key))
	if err != nil || stat.Mode()&fs.ModeSymlink == 0 {
		return link, false
	}
	dir := path.Dir(key)
	realDir, err := in.resolve(dir)
	if err != nil {
		return link, false
	}
	link.Info = objstore.Info{Key: key, Size: objstore.LinkBytes, ETag: etagOf(stat), ModTime: stat.ModTime().UTC()}
	destination, err := in.resolve(key)
	if errors.Is(err, errOutside) {
		target, err := os.Stat(in.path(key))
		link.IsOutwardDir = err == nil && target.IsDir()
		return link, true
	}
	top, topErr := in.resolve(prefix)
	text, textErr := os.Readlink(in.path(key))
	if errors.Join(err, topErr, textErr) != nil {
		return link, false
	}
	// Below a link that the store follows, a relative target would lead elsewhere.
	shownDir := strings.TrimPrefix(path.Join("/", dir)+"/", "/"+prefix)
	if path.Join(top, shownDir) != realDir || !isWithin(top, destination) {
		return link, true
	}
	target := in.relativeTarget(top, realDir, text)
	if target == "" {
		target, _ = filepath.Rel(realDir, destination) // both are relative to the root
	}
	if objstore.IsLink(objstore.LinkBytes, target) {
		link.Info.LinkTarget = target
	}
	return link, true
}

// relativeTarget returns the target of a link in dir as a relative path that stays below top. It returns "" if only
// following links could tell. Both directories are keys without links.
func (in Inspector) relativeTarget(top, dir, target string) string {
	if filepath.IsAbs(target) {
		if strings.Contains(target+"/", "/../") {
			return ""
		}
		target, _ = filepath.Rel(in.path(dir), target)
	}
	down := target + "/"
	for strings.HasPrefix(down, "../") {
		down = down[len("../"):]
		dir = path.Join(dir, "..")
	}
	if target == "" || !isWithin(top, dir) || strings.Contains("/"+down, "/../") {
		return ""
	}
	return target
}

func isWithin(dir, key string) bool {
	rest, err := filepath.Rel(dir, key)
	return err == nil && filepath.IsLocal(rest)
}
