package writable

import "errors"

// A nameState says how a node relates to its key. No node gets a name again once it is unlinked.
//
//	detached <--> attached --> unlinked <--> kept
type nameState uint8

const (
	nameDetached nameState = iota // the key resolves to another node or to none
	nameAttached                  // the key resolves to this node
	nameUnlinked                  // removed through this mount, so changes are not stored
	nameKept                      // unlinked, and the key is that of a transient object; see file.keepOpen
)

// A contentState says who has the current content of a file. A store leads to contentStored, and an error can lead from
// any state to contentLost, which is final.
//
//	new, stored --> changed <--> torn <--> killed
type contentState uint8

const (
	contentStored  contentState = iota // the origin has it
	contentNew                         // the file's creation has not completed
	contentChanged                     // only the staging file has it
	contentTorn                        // likewise, and the changes include those of a killed writer
	contentKilled                      // torn, all authors are dead, and the changes are to be stored
	contentLost                        // changes were discarded, and the node is unusable
)

// An editState describes the changes that are not stored.
type editState uint8

const (
	editRewritten editState = iota // they may have replaced stored bytes
	editExtended                   // they have only added to the end
	editJoinable                   // only by writes with O_APPEND, or a creation without O_TRUNC or O_EXCL
)

// A creationState says whether the first store of a file must find its name free.
type creationState uint8

const (
	creationPlain     creationState = iota
	creationExclusive               // made with O_EXCL
	creationClaimed                 // likewise, and the mount holds the lease for that
)

func (s state) isAttached() bool { return s.name == nameAttached }
func (s state) isUnlinked() bool { return s.name >= nameUnlinked }
func (s state) isLost() bool     { return s.content == contentLost }
func (s state) isTorn() bool     { return s.content == contentTorn || s.content == contentKilled }
func (s state) onlyGrew() bool   { return s.edit != editRewritten }
func (s state) isJoinable() bool { return s.edit == editJoinable }

func unlink(s *state) { s.name = max(s.name, nameUnlinked) }

func attach(s *state) { s.name = max(s.name, nameAttached) }

func detach(s *state) {
	if s.isAttached() {
		s.name = nameDetached
	}
}

// become changes the state of the content, unless that is lost.
func (s *state) become(next contentState) {
	if !s.isLost() {
		s.content = next
	}
	if next == contentStored {
		s.Storing = false
	}
}

// tear records that the unsaved changes, if any, include those of a killed writer.
func tear(s *state) {
	if s.local() {
		s.content = max(s.content, contentTorn)
	}
}

// check returns an error if s, which follows the state old, breaks an invariant.
func (s state) check(old state) error {
	isStored := s.content == contentStored
	switch {
	case old.isLost() && !s.isLost(), old.isUnlinked() && !s.isUnlinked():
		return errors.New("a final state has ended")
	case s.isDir() && (s.changing() || s.version.exists()):
		return errors.New("a directory has content")
	case isStored && !s.isLink() && s.Size != s.StoredSize:
		return errors.New("a file without changes differs in size from its object")
	case s.unsaved() && !s.isNew() && s.Staging == 0:
		return errors.New("changes have no staging file")
	case s.isNew() && s.version.exists():
		return errors.New("a new file has a version")
	case s.name == nameKept && !s.version.isObject():
		return errors.New("a kept file has no object")
	case s.creation == creationClaimed && s.isUnlinked():
		return errors.New("a claim has outlasted its name")
	}
	return nil
}
