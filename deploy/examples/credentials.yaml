# A volume with its own credentials.
apiVersion: v1
kind: Secret
metadata:
  name: dataset-credentials
stringData:
  AWS_ACCESS_KEY_ID: AKIAEXAMPLE
  AWS_SECRET_ACCESS_KEY: replace-me
---
apiVersion: v1
kind: Pod
metadata:
  name: credentials
spec:
  restartPolicy: Never
  containers:
    - name: reader
      image: busybox:1
      command: [sh, -c, "cat /data/* | wc -c"]
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      csi:
        driver: csi.shardwell.io
        readOnly: true
        nodePublishSecretRef: {name: dataset-credentials}
        volumeAttributes:
          bucketName: datasets
          prefix: imagenet
          authenticationSource: secret
