package node

import (
	"strings"
)

// oneLine formats joined errors on a single line.
func oneLine(err error) error {
	return rewordedError{strings.ReplaceAll(err.Error(), "\n", "; "), err}
}

// A rewordedError wraps an error and replaces its message.
type rewordedError struct {
	text  string
	class error
}

func (e rewordedError) Error() string { return e.text }

func (e rewordedError) Unwrap() error { return e.class }

// withNames replaces the ring IDs in err's message with node names.
func (n *Node) withNames(err error) error {
	if err == nil {
		return nil
	}
	var pairs []string
	for _, m := range n.cluster.Group.Members() {
		pairs = append(pairs, m.ID, m.Name)
	}
	if text := strings.NewReplacer(pairs...).Replace(err.Error()); text != err.Error() {
		return rewordedError{text, err}
	}
	return err
}
