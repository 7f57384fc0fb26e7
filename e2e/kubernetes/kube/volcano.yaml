# The configuration of Volcano's scheduler. The plugins overcommit and proportion are absent, because
# they keep a job out of the queue of a full cluster, so that it never preempts.
actions: enqueue, allocate, preempt, backfill
tiers:
  - plugins:
      - name: priority
      - {name: gang, enablePreemptable: false} # otherwise a gang never loses a required Pod
      - name: conformance
  - plugins:
      - name: predicates
      - name: nodeorder
