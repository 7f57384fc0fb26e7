package cache

import (
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestFetchErrorAppliesOnlyToItsIdentity(t *testing.T) {
	alice := chunk.Request{Access: chunk.Access{Identity: "alice"}}
	bob := chunk.Request{Access: chunk.Access{Identity: "bob"}}
	for _, err := range []error{objstore.ErrPermission, objstore.ErrInvalid, objstore.ErrNoBucket, objstore.ErrChanged} {
		if same, other := appliesTo(err, alice, alice), appliesTo(err, alice, bob); !same || other {
			t.Errorf("%v: applies to the same identity: %t, to another: %t", err, same, other)
		}
	}
}
