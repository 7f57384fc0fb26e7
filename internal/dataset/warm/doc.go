// Package warm implements the warm-up, which loads a dataset into the cluster's caches before a job reads it.
//
// One member lists the dataset and divides the work. Each member then fetches its own share, so a warm-up uses the
// links of all nodes:
//
//		client -> its node -> coordinator -> members -> origin
//
//	 1. A [Target] says what to cache. It comes from "shardwell warm" (cmd/shardwell/warm.go) or from a Kubernetes
//	    Dataset (deploy/controller).
//	 2. The client's node sends the target (client.go) to the member that the ring chooses as its coordinator. That
//	    member starts a pass (coordinator.go).
//	 3. The pass lists the objects (resolve.go), assigns them to members (inventory.go), checks that they fit
//	    (admission.go) and protects them from eviction (package dataset).
//	 4. It sends each member its share in batches (dispatch.go). The member fetches them through its normal read path
//	    (package pull), and slows down if running jobs need the link (cache/scheduler_bulk.go).
//	 5. The pass verifies what the members hold, and repeats step 4 for what is missing (pass.go).
//
// Targets are not replicated. If the coordinator fails, the target is sent again to the new coordinator, whose pass
// skips the chunks that are already cached.
//
// An administrator's target gets one pass; see pass_admin.go and docs/design/retention.md. A tenant's target gets
// passes for as long as its client calls [Service.Sync]; see pass_tenant.go and docs/design/retention.md.
// A user pins, checks or evicts the directory of a mount without a coordinator; see dir.go. The steps of those actions
// are the administrator's; see pass_actions.go.
package warm
