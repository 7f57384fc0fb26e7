package node

import (
	"strings"
)

// oneLine says in one line what joined errors say in several.
func oneLine(err error) error {
	return told{strings.ReplaceAll(err.Error(), "\n", "; "), err}
}

// told is an error that says all there is to say, and has a class.
type told struct {
	text  string
	class error
}

func (e told) Error() string { return e.text }

func (e told) Unwrap() error { return e.class }

// named writes the names of members for their ring ids in an error that a user is to read.
func (n *Node) named(err error) error {
	if err == nil {
		return nil
	}
	var pairs []string
	for _, m := range n.cluster.Group.Members() {
		pairs = append(pairs, m.ID, m.Name)
	}
	if text := strings.NewReplacer(pairs...).Replace(err.Error()); text != err.Error() {
		return told{text, err}
	}
	return err
}
