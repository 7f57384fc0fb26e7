package kube

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/shardwell/shardwell/base/backoff"
)

const (
	// watchLifetime limits each watch, so that a silently dead connection is replaced. A new watch costs two requests.
	watchLifetime = 10 * time.Minute
	// remindInterval is how soon a daemon that has restarted or missed a call learns the Node's state.
	remindInterval = 5 * time.Second
)

// removalTaints are the keys of the taints that autoscalers add before they evict a Node's Pods. Either
// autoscaler removes its taint if it changes its mind. A cordon, or the cluster autoscaler's
// DeletionCandidateOfClusterAutoscaler, often ends without a removal.
var removalTaints = []string{
	"ToBeDeletedByClusterAutoscaler",
	"karpenter.sh/disrupted",  // from Karpenter 1.0
	"karpenter.sh/disruption", // before
}

// FollowRemoval watches the named Node and tells setLeaving whether the Node is being removed. It calls setLeaving with
// the initial state and after each change. It repeats the call every 5 s while the Node is being removed or setLeaving
// is failing. API errors are logged and retried. FollowRemoval runs until ctx is done and then returns the context's
// cause.
func FollowRemoval(
	ctx context.Context, c *Client, name string, setLeaving func(context.Context, bool) error, log *slog.Logger,
) error {
	states := make(chan bool)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watcher.Go(func() { c.watchRemoval(ctx, name, states, log) })
	var leaving bool
	var remind <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case leaving = <-states:
			log.Info("kube: read the state of the node", "node", name, "being_removed", leaving)
		case <-remind:
		}
		err := setLeaving(ctx, leaving)
		if err != nil {
			log.Debug("kube: cannot tell the daemon whether its node is being removed", "err", err)
		}
		remind = nil
		if leaving || err != nil {
			remind = time.After(remindInterval)
		}
	}
}

// watchRemoval sends the first state of a Node and each change, until ctx is done.
func (c *Client) watchRemoval(ctx context.Context, name string, states chan<- bool, log *slog.Logger) {
	var last *bool
	report := func(removed bool) {
		if last != nil && *last == removed {
			return
		}
		last = &removed
		select {
		case states <- removed:
		case <-ctx.Done():
		}
	}
	for failures := 0; ctx.Err() == nil; failures++ {
		start := time.Now()
		err := c.watchNode(ctx, name, report)
		if time.Since(start) > maxBackoff {
			failures = 0
		}
		if err != nil && ctx.Err() == nil {
			log.Warn("kube: cannot watch the node for its removal", "node", name, "err", err)
		}
		_ = backoff.Sleep(ctx, backoff.Jitter(backoff.Exponential(minBackoff, maxBackoff, failures)))
	}
}

// watchNode reports the state of a Node until one watch ends. A watch starts with the current object, but
// says nothing if there is none, so a get precedes it. Neither needs permission to list Nodes.
func (c *Client) watchNode(ctx context.Context, name string, report func(removed bool)) error {
	node, err := c.api.Resource(nodes).Get(ctx, name, metav1.GetOptions{})
	if err != nil && !apierrors.IsNotFound(err) {
		return err
	}
	report(err != nil || beingRemoved(node))

	ctx, cancel := context.WithTimeout(ctx, backoff.Jitter(watchLifetime))
	defer cancel()
	options := metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector("metadata.name", name).String()}
	events, err := c.watches.Resource(nodes).Watch(ctx, options)
	if err != nil {
		return err
	}
	defer events.Stop()
	for event := range events.ResultChan() {
		node, ok := event.Object.(*unstructured.Unstructured)
		switch {
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			return nil
		case event.Type == watch.Error || !ok:
			return apierrors.FromObject(event.Object)
		}
		report(event.Type == watch.Deleted || beingRemoved(node))
	}
	return nil
}

func beingRemoved(node *unstructured.Unstructured) bool {
	taints, _, _ := unstructured.NestedSlice(node.Object, "spec", "taints") // an error means null
	hasTaint := func(key string) bool { return slices.ContainsFunc(taints, hasField("key", key)) }
	return node.GetDeletionTimestamp() != nil || slices.ContainsFunc(removalTaints, hasTaint)
}
