//go:build month

package month

import (
	"os"
	"path/filepath"

	"github.com/shardwell/shardwell/e2e/dataset"
)

// Each job creates its data below dir.
var jobs = []struct {
	name      string
	needsRoom bool // it may be refused while the cache is full of protected data
	run       func(s *site, dir string)
}{
	{name: "train", run: func(s *site, dir string) {
		s.train(s.lastingMounts(), s.put(dir, 48, mib/4))
	}},
	{name: "tenant", run: func(s *site, dir string) {
		shards := s.put(dir, 12, mib+1)
		s.withPods(func(mounts []string) { s.train(mounts, shards) })
	}},
	{name: "restore", run: func(s *site, dir string) {
		shards := s.newFiles("saves/"+dir, nodes, 3*mib)
		for rank, n := range s.live {
			path := filepath.Join(n.writer, dir, filepath.Base(shards[rank].key))
			must(s.t, os.MkdirAll(filepath.Dir(path), 0o755))
			must(s.t, os.WriteFile(path, shards[rank].Bytes(), 0o644))
		}
		s.command(s.live[0], "refresh", root+"saves/"+dir)
		for _, mount := range s.lastingMounts() {
			must(s.t, s.read(mount, shards...))
		}
	}},
	{name: "serve", run: func(s *site, dir string) {
		model := s.put(dir, 1, 12*mib)
		s.withPods(func(mounts []string) {
			for _, mount := range mounts {
				must(s.t, s.read(mount, model...))
			}
		})
	}},
	{name: "get", run: func(s *site, dir string) {
		files := s.put(dir, 4, 3*mib)
		for _, n := range s.live[:2] {
			copies := s.t.TempDir()
			s.command(n, "get", root+dir, copies)
			for _, f := range files {
				must(s.t, dataset.CompareFile(filepath.Join(copies, filepath.Base(f.key)), f.Random))
				s.readBytes.Add(f.Size)
			}
			must(s.t, os.RemoveAll(copies))
		}
	}},
	{name: "warm", needsRoom: true, run: func(s *site, dir string) {
		shards := s.put(dir, 4, 3*mib)
		s.command(s.anyNode(), "warm", root+dir)
		s.train(s.lastingMounts(), shards)
	}},
}

// train reads three shuffled epochs, each divided among the mounts.
func (s *site) train(mounts []string, files []file) {
	for range 3 {
		for turn, i := range s.rng.Perm(len(files)) {
			must(s.t, s.read(mounts[turn%len(mounts)], files[i]))
		}
	}
}
