# Measures whether a job gains from Shardwell; see docs/guides/trial.md for the commands.
# First set the image, the buckets, the demand, and the number of nodes in three places.
apiVersion: v1
kind: Service
metadata:
  name: trial
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {job-name: trial}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: trial
spec:
  completionMode: Indexed
  completions: 2
  parallelism: 2
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      subdomain: trial
      # Direct requests use this account's workload identity, or else the Secret below.
      serviceAccountName: default
      # Add the nodeSelector of your training jobs. The trial needs no GPU.
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {job-name: trial}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: trial
          image: registry.example.com/team/pytorch:2  # any image with Python 3.14, torch and boto3
          command: [torchrun]
          args:
            - --nnodes=2
            - --nproc-per-node=8
            - --node-rank=$(NODE_RANK)
            - --master-addr=trial-0.trial
            - --module
            - shardwell.trial
            - --demand=150  # MB/s per rank
            - --data=/data  # remove this and its volume to generate shards
            - --scratch=/scratch  # remove this and its volume to write nothing
            # - --checkpoint=/data/model  # restores your files instead of generated ones
          env:
            - {name: PYTHONPATH, value: /code}
            - name: NODE_RANK
              valueFrom:
                fieldRef: {fieldPath: "metadata.annotations['batch.kubernetes.io/job-completion-index']"}
          envFrom:
            # AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, unless the bucket is on AWS, AWS_ENDPOINT_URL.
            # With a workload identity, a random TRIAL_SECRET instead, by which the ranks recognize each other.
            - secretRef: {name: trial}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: package, mountPath: /code/shardwell, readOnly: true}
            - {name: code, mountPath: /code/shardwell/trial, readOnly: true}
            - {name: data, mountPath: /data, readOnly: true}
            - {name: scratch, mountPath: /scratch}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: package
          configMap: {name: trial-package}
        - name: code
          configMap: {name: trial}
        - name: data  # needs a rule in the chart's csi.config.allowNodeIdentity
          csi:
            driver: csi.shardwell.io
            readOnly: true
            volumeAttributes: {bucketName: datasets, prefix: imagenet}
        - name: scratch  # needs a rule in csi.config.allowNodeWrites
          csi:
            driver: csi.shardwell.io
            volumeAttributes: {bucketName: checkpoints, prefix: scratch, writable: "true", uid: "1000"}
        - name: tmp
          emptyDir: {}
