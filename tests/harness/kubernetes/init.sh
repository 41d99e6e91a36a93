#!/usr/bin/env bash
# The first process of the cluster's namespaces. It starts Kubernetes, and ends it when its input closes.
# cluster.py gives it the folders PROGRAMS and IMAGES, and the addresses NODE, PODS and SERVICES.
set -euo pipefail

# The kubelet sets kernel parameters and makes cgroups wherever it may.
for path in /proc/sys/vm/overcommit_memory /proc/sys/kernel/panic /sys/fs/cgroup /sys/fs/cgroup/*/; do
  if [[ -w $path ]]; then
    echo "the cluster's user could change the machine's $path" >&2
    exit 1
  fi
done

mkdir logs cni var
start() { "$@" >"logs/$1" 2>&1 & }
await() { until "$@" >/dev/null 2>&1; do sleep 0.5; done; }

hostname machine
mount --types tmpfs tmpfs /run
mount --bind var /var/lib
mount --bind logs /var/log
mount --make-rshared /

# There is no default route, so only pods and Services can be reached.
ip link set lo up
ip link add pods address 02:00:00:00:00:01 up type bridge
# A bridge without a port has no carrier, and then gets no IPv6 address.
ip link add name first-port master pods up type veth peer name loose-end
ip link set dev loose-end up
ip address add "$NODE/${PODS#*/}" dev pods nodad
ip route add "$SERVICES" dev pods
host=$NODE
[[ $NODE != *:* ]] || host="[$NODE]"

cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "pods", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "$PODS"}}]}
END
cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/dwcp-sandbox:latest"
disable_cgroup = true
disable_apparmor = true
disable_hugetlb_controller = true
restrict_oom_score_adj = true
cni = {bin_dir = "$PROGRAMS/lib/cni", conf_dir = "$PWD/cni"}
END
start containerd --config containerd.toml
await ctr version
ctr --namespace k8s.io images import "$IMAGES" >logs/import &
importing=$!

openssl genrsa -out accounts.key 2048
token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >tokens.csv
cat >kubeconfig <<END
current-context: tests
contexts: [{name: tests, context: {cluster: tests, user: admin}}]
clusters: [{name: tests, cluster: {server: "https://$host:6443", certificate-authority: pki/apiserver.crt}}]
users: [{name: admin, user: {token: "$token"}}]
END
start etcd --data-dir etcd --unsafe-no-fsync
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir pki --advertise-address "$NODE" \
  --service-cluster-ip-range "$SERVICES" --token-auth-file tokens.csv --authorization-mode RBAC \
  --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
  --service-account-issuer "https://$host:6443" --kubelet-preferred-address-types InternalIP
await kubectl --kubeconfig kubeconfig get --raw /readyz
start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
  --service-account-private-key-file accounts.key --flex-volume-plugin-dir /var/lib/flex
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
start kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --cluster-cidr "$PODS" --oom-score-adj 0 \
  --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0

# The first server answers, and the second caches its answers for 30 s, as in most clusters.
cat >Corefile <<END
.:5353 {
  kubernetes cluster.local {
    kubeconfig kubeconfig
    ttl 30
  }
}
.:53 {
  cache 30
  forward . 127.0.0.1:5353
}
END
start coredns

cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: ["$NODE"]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /var/lib/flex
# Without cgroups, it enforces no limits.
featureGates: {KubeletInUserNamespace: true}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failCgroupV1: false
failSwapOn: false
makeIPTablesUtilChains: false
oomScoreAdj: 0
# The machine's disk is not the cluster's to keep free.
localStorageCapacityIsolation: false
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
END
wait $importing
start kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip "$NODE"
await kubectl --kubeconfig kubeconfig wait node/machine --for condition=Ready
touch started
read -r _ || true
