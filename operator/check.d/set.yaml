# Official etcd as people run it without an operator: what the scene `adopt` begins with.
apiVersion: v1
kind: Service
metadata: {name: old}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: old}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
---
apiVersion: v1
kind: Service
metadata: {name: clients}
spec:
  selector: {app: old}
  ports: [{port: 2379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: old}
spec:
  serviceName: old
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: old}}
  template:
    metadata: {labels: {app: old}}
    spec:
      containers:
      - name: etcd
        image: localhost/official/etcd:vVERSION
        env:
        - name: NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        command: [/usr/local/bin/etcd]
        args:
        - --name=$(NAME)
        - --data-dir=/var/lib/etcd/data
        - --auto-compaction-retention=1h
        - --listen-peer-urls=http://0.0.0.0:2380
        - --listen-client-urls=http://0.0.0.0:2379
        - --advertise-client-urls=http://$(NAME).old.NAMESPACE.svc:2379
        - --initial-advertise-peer-urls=http://$(NAME).old.NAMESPACE.svc:2380
        - --initial-cluster=old-0=http://old-0.old.NAMESPACE.svc:2380,old-1=http://old-1.old.NAMESPACE.svc:2380,old-2=http://old-2.old.NAMESPACE.svc:2380
        resources: {requests: {cpu: 100m}}
        readinessProbe:
          httpGet: {path: /readyz, port: 2379}
          periodSeconds: 2
        volumeMounts: [{name: data, mountPath: /var/lib/etcd}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 1Gi}}
