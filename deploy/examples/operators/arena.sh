#!/bin/sh
# Submits the program of common.yaml with Arena 0.15. Apply common.yaml and arena.yaml first.
set -eu

# Arena has no flag for an init container, so wait before the job reserves GPUs.
kubectl --namespace training wait --for=condition=Ready dataset/imagenet --timeout=2h

# Arena copies files from this machine into the Pods.
code=$(mktemp -d)
trap 'rm -r "$code"' EXIT
kubectl --namespace training get configmap train -o 'jsonpath={.data.train\.py}' > "$code/train.py"

# --workers includes the master. --selector requires nodes that hold a full copy; without it, the
# Pods run anywhere. torchrun reads the ranks and the master's address from the environment.
arena submit pytorchjob \
	--namespace training \
	--name train-arena \
	--image registry.example.com/team/pytorch:2 \
	--workers 2 \
	--gpus 8 \
	--nproc-per-node 8 \
	--selector training.dataset.shardwell.io/imagenet=true \
	--data imagenet:/data \
	--data checkpoints:/checkpoints \
	--config-file "$code/train.py:/code/train.py" \
	"torchrun /code/train.py 3"
