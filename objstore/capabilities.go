package objstore

import (
	"fmt"
	"strings"
)

// The preconditions that a write can have. A server may enforce only some of them.
const (
	PutCreate       = "put-create"       // [Writer.Put] of a key that must not exist
	PutReplace      = "put-replace"      // [Writer.Put] over a given version
	CompleteCreate  = "complete-create"  // multipart upload to a key that must not exist
	CompleteReplace = "complete-replace" // multipart upload over a given version
	CopyCreate      = "copy-create"      // [Publisher.Copy] to a key that must not exist
	CopyReplace     = "copy-replace"     // [Publisher.Copy] over a given version
	DeleteVersion   = "delete-version"   // [Namespace.Delete] of a given version
	AtomicSwap      = "atomic-swap"      // at most one of several concurrent [Register.Swap] calls succeeds
)

// A form is the way in which a request expresses a condition, such as an HTTP header. These forms do not depend on the
// protocol.
const (
	// Native is the name of the only form of a [Publisher] that is not a [FormSelector].
	Native = "native"
	// Unenforced means that the server enforces none of the known forms of a condition. The writer instead checks the
	// object's version before each attempt. A change between that check and the write goes undetected.
	Unenforced = "unenforced"
	// Denied means that a copy or delete condition was not tested, because the credentials may not delete objects. If
	// they gain that permission later, the writer treats the condition as Unenforced.
	Denied = "denied"
)

// Capabilities is the result of [Probe]. It maps each tested write condition, such as [PutCreate], to the form that the
// origin enforces. A form is one way to express a condition in a request, such as the header "If-None-Match: *".
//
// Callers must not modify the map. Nodes store and exchange it, so the names of conditions and forms must not change.
type Capabilities map[string]string

// A FormSelector is a [Publisher] that can express a write condition in several forms, because different servers of its
// protocol accept different forms.
type FormSelector interface {
	// Forms returns the forms of a condition, best first.
	Forms(condition string) []string
	// Using returns a publisher that uses the forms in c. If c lacks a condition, the publisher uses the best form of
	// that condition. If c names an unknown form, writes that need it fail with [ErrInvalid].
	Using(c Capabilities) Publisher
}

// Using returns a version of w that uses the forms in c. If w is not a [FormSelector], it returns w unchanged.
func Using(w Publisher, c Capabilities) Publisher {
	selector, ok := w.(FormSelector)
	if !ok {
		return w
	}
	return selector.Using(c)
}

// A Capability is one entry of [Capabilities].
type Capability struct {
	Condition, Form string
	Protects        string // the file operation that relies on the condition, described for users
}

// conditions lists the conditions in the order in which they are shown.
var conditions = []Capability{
	{Condition: PutCreate, Protects: "creating a file of up to 16 MiB"},
	{Condition: PutReplace, Protects: "overwriting a file of up to 16 MiB"},
	{Condition: CompleteCreate, Protects: "creating a file of over 16 MiB"},
	{Condition: CompleteReplace, Protects: "overwriting a file of over 16 MiB"},
	{Condition: CopyCreate, Protects: "renaming to a new name"},
	{Condition: CopyReplace, Protects: "renaming over a file"},
	{Condition: DeleteVersion, Protects: "removing the source of a rename"},
	{Condition: AtomicSwap, Protects: "updating the journal of peer durability"},
}

// List returns the entries of c in a fixed order.
func (c Capabilities) List() []Capability {
	var list []Capability
	for _, entry := range conditions {
		entry.Form = c[entry.Condition]
		if entry.Form != "" {
			list = append(list, entry)
		}
	}
	return list
}

// DeniesDeletion reports whether the probe was not allowed to delete its objects.
func (c Capabilities) DeniesDeletion() bool { return c[DeleteVersion] == Denied }

// Warning returns one short line about the write conflicts that can go undetected, or "" if there are none.
func (c Capabilities) Warning() string {
	var changes []string
	add := func(change string, conditions ...string) {
		for _, condition := range conditions {
			if c[condition] == Unenforced {
				changes = append(changes, change)
				return
			}
		}
	}
	add("saves", PutCreate, PutReplace, CompleteCreate, CompleteReplace, AtomicSwap)
	add("renames", CopyCreate, CopyReplace, DeleteVersion)
	if len(changes) == 0 {
		return ""
	}
	return fmt.Sprintf("this origin can miss conflicting %s: give each name one writer at a time",
		strings.Join(changes, " and "))
}
