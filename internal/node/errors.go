package node

import (
	"strings"

	"github.com/shardwell/shardwell/base/reword"
)

// oneLine formats joined errors on a single line.
func oneLine(err error) error {
	return reword.Error(err, strings.ReplaceAll(err.Error(), "\n", "; "))
}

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
		return reword.Error(err, text)
	}
	return err
}
