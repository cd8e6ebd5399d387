# Helm installs the CRDs but never upgrades them. Before each upgrade, run: kubectl apply --server-side -f crds

# The registry path of the images `operator` and `etcd`, which tools/image builds.
registry: localhost/retcd
# The operator image, and the image of members without spec.image. If empty, this release's images in `registry` are used.
# Use a new tag for each build, because nodes do not pull a tag that they already have.
image: ""
memberImage: ""

# The number of operator pods. One is the leader, and the others are on standby.
replicas: 2

# The only namespace to manage; all if empty. If set, the operator has permissions only there and in its own namespace.
watchNamespace: ""

# Adds the operator's resources to the built-in edit and view roles. Requires permission to create ClusterRoles.
userRoles: true

# Additional flags of `retcd-operator run`, without the leading `--`: `cluster-domain: example.org`.
flags: {}

resources:
  requests:
    cpu: 50m
    memory: 64Mi

# Additional fields of the operator's pod spec: nodeSelector, tolerations, imagePullSecrets, …
pod: {}

# Scrapes the operator and all members. Needs the Prometheus Operator. Each cluster gets the job etcd/NAMESPACE/NAME.
podMonitor:
  enabled: false
  # Labels by which your Prometheus selects PodMonitors, for example `release: kube-prometheus-stack`.
  labels: {}

# Alerts on the operator's view of each cluster and on the members' metrics. They need the job names that podMonitor sets.
prometheusRule:
  enabled: false
  labels: {}

# Limits incoming connections to the operator and to members. Outgoing connections are not limited.
networkPolicy:
  enabled: false
  # The namespaces whose members get a policy. Empty: watchNamespace.
  namespaces: []
  # NetworkPolicy peers that may reach the client port, 2379. The default is every pod in the cluster's namespace.
  clients:
  - podSelector: {}
  # NetworkPolicy peers that may read metrics, besides the operator. The default is every pod in every namespace.
  metrics:
  - namespaceSelector: {}
