{{- range until 4 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: user-{{ . }}
data:
  revision: "{{ $.Release.Revision }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: user-{{ . }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: cluster-admin
subjects:
  - kind: User
    name: user-{{ . }}
{{- end }}
