# Commands read the configuration of the service, and do not take its place while it is down.
mkdir /run/etc /run/etc-work m1
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work /etc
mkdir -p /etc/shardwell
cat >/etc/shardwell/node.yaml <<EOF
cacheDir: /tmp/service-cache
originDir: /tmp/origin
controlSocket: /run/service.sock
anonymous: true
