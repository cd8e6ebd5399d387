# Installs the operator with `kubectl apply -f`. Apply the CRDs in chart/crds first. See docs/kubernetes/operator-install.md.
#
# The image names are the defaults of tools/image. To pull the images from a registry:
#   sed 's|localhost/retcd|REGISTRY/FOLDER|' retcd-operator.yaml | kubectl apply -f -
#
# `kubectl delete -f` removes the operator; the clusters keep running. Deleting the CRDs deletes every EtcdCluster.
apiVersion: v1
kind: Namespace
metadata:
  name: retcd-operator
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: retcd-operator
  namespace: retcd-operator
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: retcd-operator
rules:
- apiGroups: [retcd.io]
  resources: [etcdclusters, etcdbackups, etcdrestores]
  verbs: [get, list, watch]
- apiGroups: [retcd.io]
  resources: [etcdmembers]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [retcd.io]
  resources: [etcdclusters/status, etcdmembers/status, etcdbackups/status, etcdrestores/status]
  verbs: [patch]
# Needed to set blockOwnerDeletion where owner reference permissions are enforced, as on OpenShift.
- apiGroups: [retcd.io]
  resources: [etcdclusters/finalizers]
  verbs: [update]
- apiGroups: [""]
  resources: [pods, persistentvolumeclaims]
  verbs: [get, list, watch, create, patch, delete]
# Restarts are evictions, so that they respect the PodDisruptionBudget.
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, watch, create, patch]
# Certificates and passwords. RBAC cannot limit this to the clusters' Secrets; use a Role to limit it to one namespace.
- apiGroups: [""]
  resources: [secrets]
  verbs: [get, list, watch, create, update]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
# To check whether another installation that manages a cluster is still running.
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get]
# Only for `adopt`.
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get]
- apiGroups: [apps]
  resources: [statefulsets/scale]
  verbs: [patch]
# Only for `tls.issuer`.
- apiGroups: [cert-manager.io]
  resources: [certificates]
  verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: retcd-operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: retcd-operator
subjects:
- kind: ServiceAccount
  name: retcd-operator
  namespace: retcd-operator
---
# For leader election.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: retcd-operator-lease
  namespace: retcd-operator
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: retcd-operator-lease
  namespace: retcd-operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: retcd-operator-lease
subjects:
- kind: ServiceAccount
  name: retcd-operator
  namespace: retcd-operator
---
# Adds the operator's resources to the built-in edit and view roles.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: retcd-operator-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
- apiGroups: [retcd.io]
  resources: [etcdclusters, etcdclusters/scale, etcdbackups, etcdrestores]
  verbs: [create, update, patch, delete, deletecollection]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: retcd-operator-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
- apiGroups: [retcd.io]
  resources: [etcdclusters, etcdclusters/scale, etcdmembers, etcdbackups, etcdrestores]
  verbs: [get, list, watch]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: retcd-operator
  namespace: retcd-operator
  labels:
    app.kubernetes.io/name: retcd-operator
spec:
  # One replica is the leader. The other takes over when the leader exits or has not renewed its Lease for 15 seconds.
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: retcd-operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: retcd-operator
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8080"
    spec:
      serviceAccountName: retcd-operator
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: retcd-operator
      containers:
      - name: operator
        image: localhost/retcd/operator:0.10.0
        args:
        - run
        # Use a new tag for each build, because nodes do not pull a tag that they already have.
        - --image=localhost/retcd/etcd:3.7.1
        - --scratch-dir=/scratch
        ports:
        - name: http
          containerPort: 8080
        livenessProbe:
          httpGet:
            path: /healthz
            port: http
        readinessProbe:
          httpGet:
            path: /readyz
            port: http
        resources:
          requests:
            cpu: 50m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        volumeMounts:
        - name: scratch
          mountPath: /scratch
      volumes:
      # Holds the private keys for connections to members, so it is kept in memory and never on disk.
      - name: scratch
        emptyDir:
          medium: Memory
          sizeLimit: 64Mi
