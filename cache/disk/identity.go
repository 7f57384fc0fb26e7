package disk

import (
	"cmp"
	"encoding/json"
	"slices"
)

const (
	identityName     = "identity"
	maxIdentityBytes = 64 << 10
)

// An identity is a node's record of itself. Each of its directories has a copy.
type identity struct {
	ID     string
	Name   string   // tells the node's own disks from one that another node has used
	Starts int      // tells the current copy from that of a disk that was absent
	Dirs   []string // the result of Dir.NodeID for each directory, longest in use first
}

// readIdentity returns the directory's copy. It reports false if that is missing or damaged, or if the file node-id
// was removed since.
func (d *Dir) readIdentity() (saved identity, ok bool) {
	data, _ := d.ReadState(identityName, maxIdentityBytes)
	err := json.Unmarshal(data, &saved)
	return saved, err == nil && isNodeID(saved.ID) && slices.Contains(saved.Dirs, d.NodeID())
}

// Identify returns this node's persistent ID, or "" for an empty set. name is the node's name. The ID is saved in every
// directory, so it survives a restart if at least one directory remains. If no saved ID is found, the node takes the ID
// of its first directory.
//
// Identify also sorts the directories by when the node first used them, so that the first directory has the node's
// state files. Call Identify before any other method.
func (s *Set) Identify(name string) string {
	if len(s.dirs) == 0 {
		return ""
	}
	previous := identity{ID: s.dirs[0].NodeID()}
	for i, d := range s.dirs {
		saved, ok := d.readIdentity()
		isBetter := saved.Name == name && (previous.Name != name || saved.Starts > previous.Starts)
		if ok && (i == 0 || isBetter) { // the node may have a new name
			previous = saved
		}
	}
	rank := func(d *Dir) uint { return uint(slices.Index(previous.Dirs, d.NodeID())) } // new ones come last
	slices.SortStableFunc(s.dirs, func(a, b *Dir) int { return cmp.Compare(rank(a), rank(b)) })
	s.seeds = seedsOf(s.dirs)
	current := identity{ID: previous.ID, Name: name, Starts: previous.Starts + 1}
	for _, d := range s.dirs {
		current.Dirs = append(current.Dirs, d.NodeID())
	}
	log := s.dirs[0].cfg.Logger
	if slices.ContainsFunc(previous.Dirs, func(id string) bool { return !slices.Contains(current.Dirs, id) }) {
		log.Error("a cache directory of the previous run is gone, along with any unsaved files in it")
		if last := s.dirs[len(s.dirs)-1]; !slices.Contains(previous.Dirs, last.NodeID()) {
			s.replacement = last.Path()
		}
	}
	data, _ := json.Marshal(current) // cannot fail for this type
	if err := s.WriteState(identityName, data); err != nil {
		log.Warn("cannot save the node's ID", "error", err)
	}
	return current.ID
}

// Replacement detects a replaced cache disk. If a directory of the previous run is gone and a new one has appeared, it
// returns the new directory's path. Otherwise it returns "". A disk that failed to mount is also reported, because its
// empty mount point looks like a new directory.
func (s *Set) Replacement() string { return s.replacement }
