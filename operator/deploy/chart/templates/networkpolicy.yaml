{{- if .Values.networkPolicy.enabled -}}
{{- $policy := .Values.networkPolicy -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: {{ .Release.Name }}
  policyTypes: [Ingress]
  {{- /* A rule with an empty list of peers would admit everyone, so such rules are left out. */}}
  {{- with $policy.metrics }}
  ingress:
  - ports: [{port: 8080}]
    from: {{ toJson . }}
  {{- end }}
{{- range $policy.namespaces | default (compact (list .Values.watchNamespace)) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $.Release.Name }}-members
  namespace: {{ quote . }}
spec:
  podSelector:
    matchExpressions:
    - {key: retcd.io/cluster, operator: Exists}
  policyTypes: [Ingress]
  ingress:
  - ports: [{port: 2379}, {port: 2380}]
    from:
    - podSelector:
        matchExpressions:
        - {key: retcd.io/cluster, operator: Exists}
  - ports: [{port: 2379}]
    from:
    - podSelector:
        matchExpressions:
        - {key: retcd.io/undo, operator: Exists}
  - ports: [{port: 2379}, {port: 2381}]
    from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: {{ quote $.Release.Namespace }}
      podSelector:
        matchLabels:
          app.kubernetes.io/name: {{ $.Release.Name }}
  {{- with $policy.clients }}
  - ports: [{port: 2379}]
    from: {{ toJson . }}
  {{- end }}
  {{- with $policy.metrics }}
  - ports: [{port: 2381}]
    from: {{ toJson . }}
  {{- end }}
{{- end }}
{{- end }}
