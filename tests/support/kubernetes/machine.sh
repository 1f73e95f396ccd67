#!/bin/bash
# The first process of a machine, in its own mount, process and UTS namespaces. Its directory is named like the machine.
# Usage: machine.sh NUMBER ZONE
set -eu
hostname "$(basename "$PWD")"
mount --rbind /run/settings /proc/sys
for protected in /proc/sys/vm/swappiness /sys/fs/cgroup; do [ ! -w $protected ]; done
mount --bind lib /var/lib
mount --bind log /var/log
mount -t tmpfs none /run
mount --make-rshared /

mkdir /run/cni
cat >/run/cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "ipam": {
  "type": "host-local", "subnet": "10.244.0.0/16", "rangeStart": "10.244.$1.1", "rangeEnd": "10.244.$1.254",
  "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
install /dev/stdin /run/runtime <<'END'
#!/bin/sh
exec crun --cgroup-manager=disabled "$@"
END
cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.monitor.v1.cgroups"]
no_prometheus = true
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
stats_collect_period = 3600
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/run/cni"}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {BinaryName = "/run/runtime"}
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
port: $((10300 + $1))
healthzPort: 0
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.244.0.1]
clusterDomain: cluster.local
resolvConf: ""
syncFrequency: 10s
volumePluginDir: /run/flex
# The rest keeps the kubelet away from the cgroups and the settings of the host, and from judging its resources.
featureGates: {KubeletInUserNamespace: true}
cgroupsPerQOS: false
enforceNodeAllocatable: []
protectKernelDefaults: true
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
evictionHard: {memory.available: "0%"}
imageGCHighThresholdPercent: 100
END

containerd --config containerd.toml &>containerd.log &
until [ -S /run/containerd/containerd.sock ]; do sleep 0.2; done
kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip 10.244.0.1 --housekeeping-interval 60s \
  --node-labels "topology.kubernetes.io/zone=$2" &>kubelet.log
