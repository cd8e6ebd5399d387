---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcdclusters.retcd.io
spec:
  group: retcd.io
  names:
    kind: EtcdCluster
    plural: etcdclusters
    shortNames:
    - etcd
    - retcd
    singular: etcdcluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.size
      name: Size
      type: integer
    - jsonPath: .status.ready
      name: Ready
      type: integer
    - jsonPath: .status.version
      name: Version
      type: string
    - jsonPath: .status.conditions[?(@.type=="Available")].status
      name: Available
      type: string
    - jsonPath: .status.summary
      name: Status
      type: string
    - jsonPath: .status.conditions[?(@.type=="BackedUp")].reason
      name: Backup
      type: string
    - jsonPath: .status.leader
      name: Leader
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1
    schema:
      openAPIV3Schema:
        description: A cluster of etcd members.
        properties:
          spec:
            description: A cluster of etcd members.
            properties:
              adopt:
                description: Migrates a running etcd StatefulSet into this cluster, one member at a time and without downtime.
                nullable: true
                properties:
                  statefulSet:
                    description: |-
                      The StatefulSet that runs the existing members. It is scaled down as new members replace them. Its PVCs are
                      kept.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - statefulSet
                type: object
              auth:
                description: Enables etcd authentication, and declares users and roles. Clients must then log in.
                nullable: true
                properties:
                  roles:
                    description: The roles that users can have, each with its permissions on keys.
                    items:
                      properties:
                        name:
                          description: The role name.
                          maxLength: 100
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'the role root is built in: choose another name'
                            rule: self != 'root'
                        permissions:
                          description: The keys that the role may access.
                          items:
                            description: Access to a key, a range or a prefix.
                            properties:
                              access:
                                description: The permitted operations.
                                enum:
                                - Read
                                - Write
                                - ReadWrite
                                type: string
                              key:
                                description: A single key or, with rangeEnd, the first key of a range.
                                maxLength: 1000
                                minLength: 1
                                nullable: true
                                type: string
                              prefix:
                                description: A key prefix. The empty string matches all keys.
                                maxLength: 1000
                                nullable: true
                                type: string
                              rangeEnd:
                                description: The exclusive end of the range.
                                maxLength: 1000
                                minLength: 1
                                nullable: true
                                type: string
                            required:
                            - access
                            type: object
                            x-kubernetes-validations:
                            - message: choose one of key and prefix
                              rule: has(self.key) != has(self.prefix)
                            - message: rangeEnd requires key
                              rule: '!has(self.rangeEnd) || has(self.key)'
                          maxItems: 50
                          type: array
                      required:
                      - name
                      type: object
                    maxItems: 50
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  rootSecret:
                    description: |-
                      A Secret whose key `password` holds the password of root. If absent, the operator generates the Secret
                      NAME-root.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  users:
                    description: The users besides root, each with a password from a Secret.
                    items:
                      properties:
                        name:
                          description: The user name.
                          maxLength: 100
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'the user root is created automatically: set its password with rootSecret'
                            rule: self != 'root'
                        passwordSecret:
                          description: A Secret whose key `password` holds the user's password.
                          maxLength: 253
                          minLength: 1
                          type: string
                        roles:
                          description: 'The user''s roles: `root`, or names from auth.roles.'
                          items:
                            maxLength: 100
                            type: string
                          maxItems: 20
                          type: array
                      required:
                      - name
                      - passwordSecret
                      type: object
                    maxItems: 50
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                type: object
                x-kubernetes-validations:
                - message: a user has a role that is not in roles
                  rule: '!has(self.users) || self.users.all(user, !has(user.roles) || user.roles.all(role, role == ''root'' || (has(self.roles) && self.roles.exists(known, known.name == role))))'
              backup:
                description: Enables continuous backup to object storage, which allows point-in-time recovery.
                nullable: true
                properties:
                  retention:
                    description: |-
                      How far back point-in-time recovery reaches, in hours, days or weeks, such as `30d`. Sets the members'
                      `--backup-retention`.
                    nullable: true
                    pattern: ^(0|[0-9]{1,6}[hdw])$
                    type: string
                  secret:
                    description: |-
                      A Secret with the object storage credentials. Its keys are named like the environment variables:
                      `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`; `AZURE_STORAGE_ACCOUNT` and `AZURE_STORAGE_KEY`; or
                      `GOOGLE_APPLICATION_CREDENTIALS`, which holds the contents of the credentials file instead of its path. The key
                      `ca.crt` holds the CA bundle of an object store with a private CA. Changing the Secret causes a rolling restart.
                      A cluster of one or two members is unavailable during a restart, so it is restarted only if its backup is
                      failing.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  url:
                    description: |-
                      The archive URL: `s3://bucket/path`, `gs://bucket/path` or `az://container/path`. Add `?endpoint=https://…` for
                      a self-hosted S3 server. Each cluster needs its own path.
                    maxLength: 1000
                    minLength: 1
                    pattern: ^(s3|gs|az)://[^/?@]+([/?].*)?$
                    type: string
                required:
                - url
                type: object
              flags:
                additionalProperties:
                  type: string
                description: 'Additional member flags by name, without the leading `--`: `quota-backend-bytes: "4294967296"`.'
                maxProperties: 64
                type: object
                x-kubernetes-validations:
                - message: 'spec.flags contains a flag that is set by the operator: use the corresponding field of spec'
                  rule: '[''name'',''data-dir'',''wal-dir'',''config-file'',''listen-peer-urls'',''listen-client-urls'',''listen-client-http-urls'',''listen-metrics-urls'',''initial-advertise-peer-urls'',''advertise-client-urls'',''initial-cluster'',''initial-cluster-state'',''initial-cluster-token'',''force-new-cluster'',''join'',''discovery'',''discovery-srv'',''discovery-token'',''discovery-endpoints'',''cert-file'',''key-file'',''trusted-ca-file'',''client-cert-auth'',''client-cert-file'',''client-key-file'',''auto-tls'',''peer-cert-file'',''peer-key-file'',''peer-trusted-ca-file'',''peer-client-cert-auth'',''peer-client-cert-file'',''peer-client-key-file'',''peer-auto-tls'',''peer-skip-client-san-verification'',''experimental-peer-skip-client-san-verification'',''compat-version'',''backup-url'',''backup-retention'',''log-outputs'',''version''].all(name, !(name in self))'
                - message: names of flags may contain only lowercase letters, digits and dashes
                  rule: self.all(name, name.matches('^[a-z][a-z0-9-]*$'))
              image:
                description: The member image. By default the operator chooses it from program and version.
                maxLength: 500
                minLength: 1
                nullable: true
                type: string
              paused:
                description: If true, the operator updates the status but changes neither members nor pods.
                type: boolean
              pod:
                description: Settings for the members' pods. The fields have the same names as in a pod.
                nullable: true
                properties:
                  affinity:
                    description: |-
                      The affinity rules of the pods. By default, members prefer different nodes and zones. That default does not
                      apply if you set podAntiAffinity or topologySpreadConstraints, or set this field to `{}`.
                    nullable: true
                    properties:
                      nodeAffinity:
                        description: Describes node affinity scheduling rules for the pod.
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            description: The scheduler will prefer to schedule pods to nodes that satisfy the affinity expressions specified by this field, but it may choose a node that violates one or more of the expressions. The node that is most preferred is the one with the greatest sum of weights, i.e. for each node that meets all of the scheduling requirements (resource request, requiredDuringScheduling affinity expressions, etc.), compute a sum by iterating through the elements of this field and adding "weight" to the sum if the node matches the corresponding matchExpressions; the node(s) with the highest sum are the most preferred.
                            items:
                              description: An empty preferred scheduling term matches all objects with implicit weight 0 (i.e. it's a no-op). A null preferred scheduling term matches no objects (i.e. is also a no-op).
                              properties:
                                preference:
                                  description: A node selector term, associated with the corresponding weight.
                                  properties:
                                    matchExpressions:
                                      description: A list of node selector requirements by node's labels.
                                      items:
                                        description: A node selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: Represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: An array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. If the operator is Gt or Lt, the values array must have a single element, which will be interpreted as an integer. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchFields:
                                      description: A list of node selector requirements by node's fields.
                                      items:
                                        description: A node selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: Represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: An array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. If the operator is Gt or Lt, the values array must have a single element, which will be interpreted as an integer. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                  type: object
                                weight:
                                  description: Weight associated with matching the corresponding nodeSelectorTerm, in the range 1-100.
                                  format: int32
                                  type: integer
                              required:
                              - preference
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            description: If the affinity requirements specified by this field are not met at scheduling time, the pod will not be scheduled onto the node. If the affinity requirements specified by this field cease to be met at some point during pod execution (e.g. due to an update), the system may or may not try to eventually evict the pod from its node.
                            properties:
                              nodeSelectorTerms:
                                description: Required. A list of node selector terms. The terms are ORed.
                                items:
                                  description: A null or empty node selector term matches no objects. The requirements of them are ANDed. The TopologySelectorTerm type implements a subset of the NodeSelectorTerm.
                                  properties:
                                    matchExpressions:
                                      description: A list of node selector requirements by node's labels.
                                      items:
                                        description: A node selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: Represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: An array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. If the operator is Gt or Lt, the values array must have a single element, which will be interpreted as an integer. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchFields:
                                      description: A list of node selector requirements by node's fields.
                                      items:
                                        description: A node selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: Represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: An array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. If the operator is Gt or Lt, the values array must have a single element, which will be interpreted as an integer. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                  type: object
                                type: array
                            required:
                            - nodeSelectorTerms
                            type: object
                        type: object
                      podAffinity:
                        description: Describes pod affinity scheduling rules (e.g. co-locate this pod in the same node, zone, etc. as some other pod(s)).
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            description: The scheduler will prefer to schedule pods to nodes that satisfy the affinity expressions specified by this field, but it may choose a node that violates one or more of the expressions. The node that is most preferred is the one with the greatest sum of weights, i.e. for each node that meets all of the scheduling requirements (resource request, requiredDuringScheduling affinity expressions, etc.), compute a sum by iterating through the elements of this field and adding "weight" to the sum if the node has pods which matches the corresponding podAffinityTerm; the node(s) with the highest sum are the most preferred.
                            items:
                              description: The weights of all of the matched WeightedPodAffinityTerm fields are added per-node to find the most preferred node(s)
                              properties:
                                podAffinityTerm:
                                  description: Required. A pod affinity term, associated with the corresponding weight.
                                  properties:
                                    labelSelector:
                                      description: A label query over a set of resources, in this case pods. If it's null, this PodAffinityTerm matches with no Pods.
                                      properties:
                                        matchExpressions:
                                          description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                                          items:
                                            description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      description: MatchLabelKeys is a set of pod label keys to select which pods will be taken into consideration. The keys are used to lookup values from the incoming pod labels, those key-value labels are merged with `labelSelector` as `key in (value)` to select the group of existing pods which pods will be taken into consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod labels will be ignored. The default value is empty. The same key is forbidden to exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    mismatchLabelKeys:
                                      description: MismatchLabelKeys is a set of pod label keys to select which pods will be taken into consideration. The keys are used to lookup values from the incoming pod labels, those key-value labels are merged with `labelSelector` as `key notin (value)` to select the group of existing pods which pods will be taken into consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod labels will be ignored. The default value is empty. The same key is forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys cannot be set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    namespaceSelector:
                                      description: A label query over the set of namespaces that the term applies to. The term is applied to the union of the namespaces selected by this field and the ones listed in the namespaces field. null selector and null or empty namespaces list means "this pod's namespace". An empty selector ({}) matches all namespaces.
                                      properties:
                                        matchExpressions:
                                          description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                                          items:
                                            description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                                          type: object
                                      type: object
                                    namespaces:
                                      description: namespaces specifies a static list of namespace names that the term applies to. The term is applied to the union of the namespaces listed in this field and the ones selected by namespaceSelector. null or empty namespaces list and null namespaceSelector means "this pod's namespace".
                                      items:
                                        type: string
                                      type: array
                                    topologyKey:
                                      description: This pod should be co-located (affinity) or not co-located (anti-affinity) with the pods matching the labelSelector in the specified namespaces, where co-located is defined as running on a node whose value of the label with key topologyKey matches that of any node on which any of the selected pods is running. Empty topologyKey is not allowed.
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  description: weight associated with matching the corresponding podAffinityTerm, in the range 1-100.
                                  format: int32
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            description: If the affinity requirements specified by this field are not met at scheduling time, the pod will not be scheduled onto the node. If the affinity requirements specified by this field cease to be met at some point during pod execution (e.g. due to a pod label update), the system may or may not try to eventually evict the pod from its node. When there are multiple elements, the lists of nodes corresponding to each podAffinityTerm are intersected, i.e. all terms must be satisfied.
                            items:
                              description: Defines a set of pods (namely those matching the labelSelector relative to the given namespace(s)) that this pod should be co-located (affinity) or not co-located (anti-affinity) with, where co-located is defined as running on a node whose value of the label with key <topologyKey> matches that of any node on which a pod of the set of pods is running
                              properties:
                                labelSelector:
                                  description: A label query over a set of resources, in this case pods. If it's null, this PodAffinityTerm matches with no Pods.
                                  properties:
                                    matchExpressions:
                                      description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                                      items:
                                        description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  description: MatchLabelKeys is a set of pod label keys to select which pods will be taken into consideration. The keys are used to lookup values from the incoming pod labels, those key-value labels are merged with `labelSelector` as `key in (value)` to select the group of existing pods which pods will be taken into consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod labels will be ignored. The default value is empty. The same key is forbidden to exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                mismatchLabelKeys:
                                  description: MismatchLabelKeys is a set of pod label keys to select which pods will be taken into consideration. The keys are used to lookup values from the incoming pod labels, those key-value labels are merged with `labelSelector` as `key notin (value)` to select the group of existing pods which pods will be taken into consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod labels will be ignored. The default value is empty. The same key is forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys cannot be set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                namespaceSelector:
                                  description: A label query over the set of namespaces that the term applies to. The term is applied to the union of the namespaces selected by this field and the ones listed in the namespaces field. null selector and null or empty namespaces list means "this pod's namespace". An empty selector ({}) matches all namespaces.
                                  properties:
                                    matchExpressions:
                                      description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                                      items:
                                        description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                                      type: object
                                  type: object
                                namespaces:
                                  description: namespaces specifies a static list of namespace names that the term applies to. The term is applied to the union of the namespaces listed in this field and the ones selected by namespaceSelector. null or empty namespaces list and null namespaceSelector means "this pod's namespace".
                                  items:
                                    type: string
                                  type: array
                                topologyKey:
                                  description: This pod should be co-located (affinity) or not co-located (anti-affinity) with the pods matching the labelSelector in the specified namespaces, where co-located is defined as running on a node whose value of the label with key topologyKey matches that of any node on which any of the selected pods is running. Empty topologyKey is not allowed.
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            type: array
                        type: object
                      podAntiAffinity:
                        description: Describes pod anti-affinity scheduling rules (e.g. avoid putting this pod in the same node, zone, etc. as some other pod(s)).
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            description: The scheduler will prefer to schedule pods to nodes that satisfy the anti-affinity expressions specified by this field, but it may choose a node that violates one or more of the expressions. The node that is most preferred is the one with the greatest sum of weights, i.e. for each node that meets all of the scheduling requirements (resource request, requiredDuringScheduling anti-affinity expressions, etc.), compute a sum by iterating through the elements of this field and subtracting "weight" from the sum if the node has pods which matches the corresponding podAffinityTerm; the node(s) with the highest sum are the most preferred.
                            items:
                              description: The weights of all of the matched WeightedPodAffinityTerm fields are added per-node to find the most preferred node(s)
                              properties:
                                podAffinityTerm:
                                  description: Required. A pod affinity term, associated with the corresponding weight.
                                  properties:
                                    labelSelector:
                                      description: A label query over a set of resources, in this case pods. If it's null, this PodAffinityTerm matches with no Pods.
                                      properties:
                                        matchExpressions:
                                          description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                                          items:
                                            description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      description: MatchLabelKeys is a set of pod label keys to select which pods will be taken into consideration. The keys are used to lookup values from the incoming pod labels, those key-value labels are merged with `labelSelector` as `key in (value)` to select the group of existing pods which pods will be taken into consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod labels will be ignored. The default value is empty. The same key is forbidden to exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    mismatchLabelKeys:
                                      description: MismatchLabelKeys is a set of pod label keys to select which pods will be taken into consideration. The keys are used to lookup values from the incoming pod labels, those key-value labels are merged with `labelSelector` as `key notin (value)` to select the group of existing pods which pods will be taken into consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod labels will be ignored. The default value is empty. The same key is forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys cannot be set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    namespaceSelector:
                                      description: A label query over the set of namespaces that the term applies to. The term is applied to the union of the namespaces selected by this field and the ones listed in the namespaces field. null selector and null or empty namespaces list means "this pod's namespace". An empty selector ({}) matches all namespaces.
                                      properties:
                                        matchExpressions:
                                          description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                                          items:
                                            description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                                          type: object
                                      type: object
                                    namespaces:
                                      description: namespaces specifies a static list of namespace names that the term applies to. The term is applied to the union of the namespaces listed in this field and the ones selected by namespaceSelector. null or empty namespaces list and null namespaceSelector means "this pod's namespace".
                                      items:
                                        type: string
                                      type: array
                                    topologyKey:
                                      description: This pod should be co-located (affinity) or not co-located (anti-affinity) with the pods matching the labelSelector in the specified namespaces, where co-located is defined as running on a node whose value of the label with key topologyKey matches that of any node on which any of the selected pods is running. Empty topologyKey is not allowed.
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  description: weight associated with matching the corresponding podAffinityTerm, in the range 1-100.
                                  format: int32
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            description: If the anti-affinity requirements specified by this field are not met at scheduling time, the pod will not be scheduled onto the node. If the anti-affinity requirements specified by this field cease to be met at some point during pod execution (e.g. due to a pod label update), the system may or may not try to eventually evict the pod from its node. When there are multiple elements, the lists of nodes corresponding to each podAffinityTerm are intersected, i.e. all terms must be satisfied.
                            items:
                              description: Defines a set of pods (namely those matching the labelSelector relative to the given namespace(s)) that this pod should be co-located (affinity) or not co-located (anti-affinity) with, where co-located is defined as running on a node whose value of the label with key <topologyKey> matches that of any node on which a pod of the set of pods is running
                              properties:
                                labelSelector:
                                  description: A label query over a set of resources, in this case pods. If it's null, this PodAffinityTerm matches with no Pods.
                                  properties:
                                    matchExpressions:
                                      description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                                      items:
                                        description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  description: MatchLabelKeys is a set of pod label keys to select which pods will be taken into consideration. The keys are used to lookup values from the incoming pod labels, those key-value labels are merged with `labelSelector` as `key in (value)` to select the group of existing pods which pods will be taken into consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod labels will be ignored. The default value is empty. The same key is forbidden to exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                mismatchLabelKeys:
                                  description: MismatchLabelKeys is a set of pod label keys to select which pods will be taken into consideration. The keys are used to lookup values from the incoming pod labels, those key-value labels are merged with `labelSelector` as `key notin (value)` to select the group of existing pods which pods will be taken into consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod labels will be ignored. The default value is empty. The same key is forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys cannot be set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                namespaceSelector:
                                  description: A label query over the set of namespaces that the term applies to. The term is applied to the union of the namespaces selected by this field and the ones listed in the namespaces field. null selector and null or empty namespaces list means "this pod's namespace". An empty selector ({}) matches all namespaces.
                                  properties:
                                    matchExpressions:
                                      description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                                      items:
                                        description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                                      type: object
                                  type: object
                                namespaces:
                                  description: namespaces specifies a static list of namespace names that the term applies to. The term is applied to the union of the namespaces listed in this field and the ones selected by namespaceSelector. null or empty namespaces list and null namespaceSelector means "this pod's namespace".
                                  items:
                                    type: string
                                  type: array
                                topologyKey:
                                  description: This pod should be co-located (affinity) or not co-located (anti-affinity) with the pods matching the labelSelector in the specified namespaces, where co-located is defined as running on a node whose value of the label with key topologyKey matches that of any node on which any of the selected pods is running. Empty topologyKey is not allowed.
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            type: array
                        type: object
                    type: object
                  annotations:
                    additionalProperties:
                      type: string
                    description: Additional pod annotations. Changing one causes a rolling restart.
                    type: object
                  env:
                    description: |-
                      Additional environment variables for members, restores and verifications. A pod starts even if a referenced
                      Secret or ConfigMap is missing, unless the reference sets `optional: false`.
                    items:
                      description: EnvVar represents an environment variable present in a Container.
                      properties:
                        name:
                          description: Name of the environment variable. May consist of any printable ASCII characters except '='.
                          type: string
                        value:
                          description: 'Variable references $(VAR_NAME) are expanded using the previously defined environment variables in the container and any service environment variables. If a variable cannot be resolved, the reference in the input string will be unchanged. Double $$ are reduced to a single $, which allows for escaping the $(VAR_NAME) syntax: i.e. "$$(VAR_NAME)" will produce the string literal "$(VAR_NAME)". Escaped references will never be expanded, regardless of whether the variable exists or not. Defaults to "".'
                          type: string
                        valueFrom:
                          description: Source for the environment variable's value. Cannot be used if value is not empty.
                          properties:
                            configMapKeyRef:
                              description: Selects a key of a ConfigMap.
                              properties:
                                key:
                                  description: The key to select from the ConfigMap's Data field. Keys in the BinaryData field are not currently propagated to container env vars.
                                  type: string
                                name:
                                  description: 'Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names'
                                  type: string
                                optional:
                                  description: Specify whether the ConfigMap or its key must be defined
                                  type: boolean
                              required:
                              - key
                              - name
                              type: object
                            fieldRef:
                              description: 'Selects a field of the pod: supports metadata.name, metadata.namespace, `metadata.labels[''<KEY>'']`, `metadata.annotations[''<KEY>'']`, spec.nodeName, spec.serviceAccountName, status.hostIP, status.podIP, status.podIPs.'
                              properties:
                                apiVersion:
                                  description: Version of the schema the FieldPath is written in terms of, defaults to "v1".
                                  type: string
                                fieldPath:
                                  description: Path of the field to select in the specified API version.
                                  type: string
                              required:
                              - fieldPath
                              type: object
                            fileKeyRef:
                              description: FileKeyRef selects a key of the env file. Requires the EnvFiles feature gate to be enabled.
                              properties:
                                key:
                                  description: The key within the env file. An invalid key will prevent the pod from starting. The keys defined within a source may consist of any printable ASCII characters except '='. During Alpha stage of the EnvFiles feature gate, the key size is limited to 128 characters.
                                  type: string
                                optional:
                                  description: |-
                                    Specify whether the file or its key must be defined. If the file or key does not exist, then the env var is not published. If optional is set to true and the specified key does not exist, the environment variable will not be set in the Pod's containers.

                                    If optional is set to false and the specified key does not exist, an error will be returned during Pod creation.
                                  type: boolean
                                path:
                                  description: The path within the volume from which to select the file. Must be relative and may not contain the '..' path or start with '..'.
                                  type: string
                                volumeName:
                                  description: The name of the volume mount containing the env file.
                                  type: string
                              required:
                              - key
                              - path
                              - volumeName
                              type: object
                            resourceFieldRef:
                              description: 'Selects a resource of the container: only resources limits and requests (limits.cpu, limits.memory, limits.ephemeral-storage, requests.cpu, requests.memory and requests.ephemeral-storage) are currently supported.'
                              properties:
                                containerName:
                                  description: 'Container name: required for volumes, optional for env vars'
                                  type: string
                                divisor:
                                  description: Specifies the output format of the exposed resources, defaults to "1"
                                  nullable: true
                                  x-kubernetes-int-or-string: true
                                resource:
                                  description: 'Required: resource to select'
                                  type: string
                              required:
                              - resource
                              type: object
                            secretKeyRef:
                              description: Selects a key of a secret in the pod's namespace
                              properties:
                                key:
                                  description: The key of the secret to select from.  Must be a valid secret key.
                                  type: string
                                name:
                                  description: 'Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names'
                                  type: string
                                optional:
                                  description: Specify whether the Secret or its key must be defined
                                  type: boolean
                              required:
                              - key
                              - name
                              type: object
                          type: object
                      required:
                      - name
                      type: object
                    maxItems: 64
                    type: array
                    x-kubernetes-validations:
                    - message: 'ETCD_ variables would override or conflict with the operator''s flags: use spec.flags'
                      rule: self.all(variable, !variable.name.startsWith('ETCD_'))
                  imagePullSecrets:
                    description: Secrets for pulling the member image.
                    items:
                      description: LocalObjectReference contains enough information to let you locate the referenced object inside the same namespace.
                      properties:
                        name:
                          description: 'Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names'
                          type: string
                      required:
                      - name
                      type: object
                    type: array
                  labels:
                    additionalProperties:
                      type: string
                    description: Additional pod labels. The operator's own labels take precedence.
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels that a node must have to run a member.
                    type: object
                  priorityClassName:
                    description: The PriorityClass of the pods.
                    nullable: true
                    type: string
                  resources:
                    description: The container's requests and limits. If absent, 100m of CPU and 256Mi of memory are requested, without limits.
                    nullable: true
                    properties:
                      claims:
                        description: |-
                          Claims lists the names of resources, defined in spec.resourceClaims, that are used by this container.

                          This field depends on the DynamicResourceAllocation feature gate.

                          This field is immutable. It can only be set for containers.
                        items:
                          description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                          properties:
                            name:
                              description: Name must match the name of one entry in pod.spec.resourceClaims of the Pod where this field is used. It makes that resource available inside a container.
                              type: string
                            request:
                              description: Request is the name chosen for a request in the referenced claim. If empty, everything from the claim is made available, otherwise only the result of this request.
                              type: string
                          required:
                          - name
                          type: object
                        type: array
                      limits:
                        additionalProperties:
                          description: "Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.\n\nThe serialization format is:\n\n``` <quantity>        ::= <signedNumber><suffix>\n\n\t(Note that <suffix> may be empty, from the \"\" case in <decimalSI>.)\n\n<digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= \"+\" | \"-\" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei\n\n\t(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)\n\n<decimalSI>       ::= m | \"\" | k | M | G | T | P | E\n\n\t(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)\n\n<decimalExponent> ::= \"e\" <signedNumber> | \"E\" <signedNumber> ```\n\nNo matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.\n\nWhen a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.\n\nBefore serializing, Quantity will be put in \"canonical form\". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:\n\n- No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.\n\nThe sign will be omitted unless the number is negative.\n\nExamples:\n\n- 1.5 will be serialized as \"1500m\" - 1.5Gi will be serialized as \"1536Mi\"\n\nNote that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.\n\nNon-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)\n\nThis format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation."
                          x-kubernetes-int-or-string: true
                        description: 'Limits describes the maximum amount of compute resources allowed. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/'
                        type: object
                      requests:
                        additionalProperties:
                          description: "Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.\n\nThe serialization format is:\n\n``` <quantity>        ::= <signedNumber><suffix>\n\n\t(Note that <suffix> may be empty, from the \"\" case in <decimalSI>.)\n\n<digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= \"+\" | \"-\" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei\n\n\t(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)\n\n<decimalSI>       ::= m | \"\" | k | M | G | T | P | E\n\n\t(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)\n\n<decimalExponent> ::= \"e\" <signedNumber> | \"E\" <signedNumber> ```\n\nNo matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.\n\nWhen a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.\n\nBefore serializing, Quantity will be put in \"canonical form\". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:\n\n- No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.\n\nThe sign will be omitted unless the number is negative.\n\nExamples:\n\n- 1.5 will be serialized as \"1500m\" - 1.5Gi will be serialized as \"1536Mi\"\n\nNote that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.\n\nNon-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)\n\nThis format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation."
                          x-kubernetes-int-or-string: true
                        description: 'Requests describes the minimum amount of compute resources required. If Requests is omitted for a container, it defaults to Limits if that is explicitly specified, otherwise to an implementation-defined value. Requests cannot exceed Limits. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/'
                        type: object
                    type: object
                  securityContext:
                    description: |-
                      The pod security context. Unset fields satisfy the `restricted` Pod Security Standard: user and group 65532, and
                      the runtime's default seccomp profile. With `{}`, the image or the platform chooses the user.
                    nullable: true
                    properties:
                      appArmorProfile:
                        description: appArmorProfile is the AppArmor options to use by the containers in this pod. Note that this field cannot be set when spec.os.name is windows.
                        properties:
                          localhostProfile:
                            description: localhostProfile indicates a profile loaded on the node that should be used. The profile must be preconfigured on the node to work. Must match the loaded name of the profile. Must be set if and only if type is "Localhost".
                            type: string
                          type:
                            description: |-
                              type indicates which kind of AppArmor profile will be applied. Valid options are:
                                Localhost - a profile pre-loaded on the node.
                                RuntimeDefault - the container runtime's default profile.
                                Unconfined - no AppArmor enforcement.
                            type: string
                        required:
                        - type
                        type: object
                      fsGroup:
                        description: |-
                          A special supplemental group that applies to all containers in a pod. Some volume types allow the Kubelet to change the ownership of that volume to be owned by the pod:

                          1. The owning GID will be the FSGroup 2. The setgid bit is set (new files created in the volume will be owned by FSGroup) 3. The permission bits are OR'd with rw-rw----

                          If unset, the Kubelet will not modify the ownership and permissions of any volume. Note that this field cannot be set when spec.os.name is windows.
                        format: int64
                        type: integer
                      fsGroupChangePolicy:
                        description: 'fsGroupChangePolicy defines behavior of changing ownership and permission of the volume before being exposed inside Pod. This field will only apply to volume types which support fsGroup based ownership(and permissions). It will have no effect on ephemeral volume types such as: secret, configmaps and emptydir. Valid values are "OnRootMismatch" and "Always". If not specified, "Always" is used. Note that this field cannot be set when spec.os.name is windows.'
                        type: string
                      runAsGroup:
                        description: The GID to run the entrypoint of the container process. Uses runtime default if unset. May also be set in SecurityContext.  If set in both SecurityContext and PodSecurityContext, the value specified in SecurityContext takes precedence for that container. Note that this field cannot be set when spec.os.name is windows.
                        format: int64
                        type: integer
                      runAsNonRoot:
                        description: Indicates that the container must run as a non-root user. If true, the Kubelet will validate the image at runtime to ensure that it does not run as UID 0 (root) and fail to start the container if it does. If unset or false, no such validation will be performed. May also be set in SecurityContext.  If set in both SecurityContext and PodSecurityContext, the value specified in SecurityContext takes precedence.
                        type: boolean
                      runAsUser:
                        description: The UID to run the entrypoint of the container process. Defaults to user specified in image metadata if unspecified. May also be set in SecurityContext.  If set in both SecurityContext and PodSecurityContext, the value specified in SecurityContext takes precedence for that container. Note that this field cannot be set when spec.os.name is windows.
                        format: int64
                        type: integer
                      seLinuxChangePolicy:
                        description: |-
                          seLinuxChangePolicy defines how the container's SELinux label is applied to all volumes used by the Pod. It has no effect on nodes that do not support SELinux or to volumes does not support SELinux. Valid values are "MountOption" and "Recursive".

                          "Recursive" means relabeling of all files on all Pod volumes by the container runtime. This may be slow for large volumes, but allows mixing privileged and unprivileged Pods sharing the same volume on the same node.

                          "MountOption" mounts all eligible Pod volumes with `-o context` mount option. This requires all Pods that share the same volume to use the same SELinux label. It is not possible to share the same volume among privileged and unprivileged Pods. Eligible volumes are in-tree FibreChannel and iSCSI volumes, and all CSI volumes whose CSI driver announces SELinux support by setting spec.seLinuxMount: true in their CSIDriver instance. Other volumes are always re-labelled recursively.

                          If not specified, "MountOption" is used.

                          This field affects only Pods that have SELinux label set, either in PodSecurityContext or in SecurityContext of all containers.

                          All Pods that use the same volume should use the same seLinuxChangePolicy, otherwise some pods can get stuck in ContainerCreating state. Note that this field cannot be set when spec.os.name is windows.
                        type: string
                      seLinuxOptions:
                        description: The SELinux context to be applied to all containers. If unspecified, the container runtime will allocate a random SELinux context for each container.  May also be set in SecurityContext.  If set in both SecurityContext and PodSecurityContext, the value specified in SecurityContext takes precedence for that container. Note that this field cannot be set when spec.os.name is windows.
                        properties:
                          level:
                            description: Level is SELinux level label that applies to the container.
                            type: string
                          role:
                            description: Role is a SELinux role label that applies to the container.
                            type: string
                          type:
                            description: Type is a SELinux type label that applies to the container.
                            type: string
                          user:
                            description: User is a SELinux user label that applies to the container.
                            type: string
                        type: object
                      seccompProfile:
                        description: The seccomp options to use by the containers in this pod. Note that this field cannot be set when spec.os.name is windows.
                        properties:
                          localhostProfile:
                            description: localhostProfile indicates a profile defined in a file on the node should be used. The profile must be preconfigured on the node to work. Must be a descending path, relative to the kubelet's configured seccomp profile location. Must be set if type is "Localhost". Must NOT be set for any other type.
                            type: string
                          type:
                            description: |-
                              type indicates which kind of seccomp profile will be applied. Valid options are:

                              Localhost - a profile defined in a file on the node should be used. RuntimeDefault - the container runtime default profile should be used. Unconfined - no profile should be applied.
                            type: string
                        required:
                        - type
                        type: object
                      supplementalGroups:
                        description: A list of groups applied to the first process run in each container, in addition to the container's primary GID and fsGroup (if specified).  If the SupplementalGroupsPolicy feature is enabled, the supplementalGroupsPolicy field determines whether these are in addition to or instead of any group memberships defined in the container image. If unspecified, no additional groups are added, though group memberships defined in the container image may still be used, depending on the supplementalGroupsPolicy field. Note that this field cannot be set when spec.os.name is windows.
                        items:
                          format: int64
                          type: integer
                        type: array
                      supplementalGroupsPolicy:
                        description: Defines how supplemental groups of the first container processes are calculated. Valid values are "Merge" and "Strict". If not specified, "Merge" is used. (Alpha) Using the field requires the SupplementalGroupsPolicy feature gate to be enabled and the container runtime must implement support for this feature. Note that this field cannot be set when spec.os.name is windows.
                        type: string
                      sysctls:
                        description: Sysctls hold a list of namespaced sysctls used for the pod. Pods with unsupported sysctls (by the container runtime) might fail to launch. Note that this field cannot be set when spec.os.name is windows.
                        items:
                          description: Sysctl defines a kernel parameter to be set
                          properties:
                            name:
                              description: Name of a property to set
                              type: string
                            value:
                              description: Value of a property to set
                              type: string
                          required:
                          - name
                          - value
                          type: object
                        type: array
                      windowsOptions:
                        description: The Windows specific settings applied to all containers. If unspecified, the options within a container's SecurityContext will be used. If set in both SecurityContext and PodSecurityContext, the value specified in SecurityContext takes precedence. Note that this field cannot be set when spec.os.name is linux.
                        properties:
                          gmsaCredentialSpec:
                            description: GMSACredentialSpec is where the GMSA admission webhook (https://github.com/kubernetes-sigs/windows-gmsa) inlines the contents of the GMSA credential spec named by the GMSACredentialSpecName field.
                            type: string
                          gmsaCredentialSpecName:
                            description: GMSACredentialSpecName is the name of the GMSA credential spec to use.
                            type: string
                          hostProcess:
                            description: HostProcess determines if a container should be run as a 'Host Process' container. All of a Pod's containers must have the same effective HostProcess value (it is not allowed to have a mix of HostProcess containers and non-HostProcess containers). In addition, if HostProcess is true then HostNetwork must also be set to true.
                            type: boolean
                          runAsUserName:
                            description: The UserName in Windows to run the entrypoint of the container process. Defaults to the user specified in image metadata if unspecified. May also be set in PodSecurityContext. If set in both SecurityContext and PodSecurityContext, the value specified in SecurityContext takes precedence.
                            type: string
                        type: object
                    type: object
                  serviceAccountName:
                    description: |-
                      The ServiceAccount of the pods, for example for IRSA or Workload Identity. If absent, no ServiceAccount token is
                      mounted.
                    nullable: true
                    type: string
                  tolerations:
                    description: The taints that the pods tolerate.
                    items:
                      description: The pod this Toleration is attached to tolerates any taint that matches the triple <key,value,effect> using the matching operator <operator>.
                      properties:
                        effect:
                          description: Effect indicates the taint effect to match. Empty means match all taint effects. When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                          type: string
                        key:
                          description: Key is the taint key that the toleration applies to. Empty means match all taint keys. If the key is empty, operator must be Exists; this combination means to match all values and all keys.
                          type: string
                        operator:
                          description: Operator represents a key's relationship to the value. Valid operators are Exists, Equal, Lt, and Gt. Defaults to Equal. Exists is equivalent to wildcard for value, so that a pod can tolerate all taints of a particular category. Lt and Gt perform numeric comparisons (requires feature gate TaintTolerationComparisonOperators).
                          type: string
                        tolerationSeconds:
                          description: TolerationSeconds represents the period of time the toleration (which must be of effect NoExecute, otherwise this field is ignored) tolerates the taint. By default, it is not set, which means tolerate the taint forever (do not evict). Zero and negative values will be treated as 0 (evict immediately) by the system.
                          format: int64
                          type: integer
                        value:
                          description: Value is the taint value the toleration matches to. If the operator is Exists, the value should be empty, otherwise just a regular string.
                          type: string
                      type: object
                    type: array
                  topologySpreadConstraints:
                    description: Topology spread constraints. They replace the default anti-affinity.
                    items:
                      description: TopologySpreadConstraint specifies how to spread matching pods among the given topology.
                      properties:
                        labelSelector:
                          description: LabelSelector is used to find matching pods. Pods that match this label selector are counted to determine the number of pods in their corresponding topology domain.
                          properties:
                            matchExpressions:
                              description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                              items:
                                description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                properties:
                                  key:
                                    description: key is the label key that the selector applies to.
                                    type: string
                                  operator:
                                    description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                    type: string
                                  values:
                                    description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                              type: object
                          type: object
                        matchLabelKeys:
                          description: |-
                            MatchLabelKeys is a set of pod label keys to select the pods over which spreading will be calculated. The keys are used to lookup values from the incoming pod labels, those key-value labels are ANDed with labelSelector to select the group of existing pods over which spreading will be calculated for the incoming pod. The same key is forbidden to exist in both MatchLabelKeys and LabelSelector. MatchLabelKeys cannot be set when LabelSelector isn't set. Keys that don't exist in the incoming pod labels will be ignored. A null or empty list means only match against labelSelector.

                            This is a beta field and requires the MatchLabelKeysInPodTopologySpread feature gate to be enabled (enabled by default).
                          items:
                            type: string
                          type: array
                        maxSkew:
                          description: 'MaxSkew describes the degree to which pods may be unevenly distributed. When `whenUnsatisfiable=DoNotSchedule`, it is the maximum permitted difference between the number of matching pods in the target topology and the global minimum. The global minimum is the minimum number of matching pods in an eligible domain or zero if the number of eligible domains is less than MinDomains. For example, in a 3-zone cluster, MaxSkew is set to 1, and pods with the same labelSelector spread as 2/2/1: In this case, the global minimum is 1. | zone1 | zone2 | zone3 | |  P P  |  P P  |   P   | - if MaxSkew is 1, incoming pod can only be scheduled to zone3 to become 2/2/2; scheduling it onto zone1(zone2) would make the ActualSkew(3-1) on zone1(zone2) violate MaxSkew(1). - if MaxSkew is 2, incoming pod can be scheduled onto any zone. When `whenUnsatisfiable=ScheduleAnyway`, it is used to give higher precedence to topologies that satisfy it. It''s a required field. Default value is 1 and 0 is not allowed.'
                          format: int32
                          type: integer
                        minDomains:
                          description: |-
                            MinDomains indicates a minimum number of eligible domains. When the number of eligible domains with matching topology keys is less than minDomains, Pod Topology Spread treats "global minimum" as 0, and then the calculation of Skew is performed. And when the number of eligible domains with matching topology keys equals or greater than minDomains, this value has no effect on scheduling. As a result, when the number of eligible domains is less than minDomains, scheduler won't schedule more than maxSkew Pods to those domains. If value is nil, the constraint behaves as if MinDomains is equal to 1. Valid values are integers greater than 0. When value is not nil, WhenUnsatisfiable must be DoNotSchedule.

                            For example, in a 3-zone cluster, MaxSkew is set to 2, MinDomains is set to 5 and pods with the same labelSelector spread as 2/2/2: | zone1 | zone2 | zone3 | |  P P  |  P P  |  P P  | The number of domains is less than 5(MinDomains), so "global minimum" is treated as 0. In this situation, new pod with the same labelSelector cannot be scheduled, because computed skew will be 3(3 - 0) if new Pod is scheduled to any of the three zones, it will violate MaxSkew.
                          format: int32
                          type: integer
                        nodeAffinityPolicy:
                          description: |-
                            NodeAffinityPolicy indicates how we will treat Pod's nodeAffinity/nodeSelector when calculating pod topology spread skew. Options are: - Honor: only nodes matching nodeAffinity/nodeSelector are included in the calculations. - Ignore: nodeAffinity/nodeSelector are ignored. All nodes are included in the calculations.

                            If this value is nil, the behavior is equivalent to the Honor policy.
                          type: string
                        nodeTaintsPolicy:
                          description: |-
                            NodeTaintsPolicy indicates how we will treat node taints when calculating pod topology spread skew. Options are: - Honor: nodes without taints, along with tainted nodes for which the incoming pod has a toleration, are included. - Ignore: node taints are ignored. All nodes are included.

                            If this value is nil, the behavior is equivalent to the Ignore policy.
                          type: string
                        topologyKey:
                          description: TopologyKey is the key of node labels. Nodes that have a label with this key and identical values are considered to be in the same topology. We consider each <key, value> as a "bucket", and try to put balanced number of pods into each bucket. We define a domain as a particular instance of a topology. Also, we define an eligible domain as a domain whose nodes meet the requirements of nodeAffinityPolicy and nodeTaintsPolicy. e.g. If TopologyKey is "kubernetes.io/hostname", each Node is a domain of that topology. And, if TopologyKey is "topology.kubernetes.io/zone", each zone is a domain of that topology. It's a required field.
                          type: string
                        whenUnsatisfiable:
                          description: |-
                            WhenUnsatisfiable indicates how to deal with a pod if it doesn't satisfy the spread constraint. - DoNotSchedule (default) tells the scheduler not to schedule it. - ScheduleAnyway tells the scheduler to schedule the pod in any location,
                              but giving higher precedence to topologies that would help reduce the
                              skew.
                            A constraint is considered "Unsatisfiable" for an incoming pod if and only if every possible node assignment for that pod would violate "MaxSkew" on some topology. For example, in a 3-zone cluster, MaxSkew is set to 1, and pods with the same labelSelector spread as 3/1/1: | zone1 | zone2 | zone3 | | P P P |   P   |   P   | If WhenUnsatisfiable is set to DoNotSchedule, incoming pod can only be scheduled to zone2(zone3) to become 3/2/1(3/1/2) as ActualSkew(2-1) on zone2(zone3) satisfies MaxSkew(1). In other words, the cluster can still be imbalanced, but scheduler won't make it *more* imbalanced. It's a required field.
                          type: string
                      required:
                      - maxSkew
                      - topologyKey
                      - whenUnsatisfiable
                      type: object
                    type: array
                  volumeMounts:
                    description: Where the additional volumes are mounted in members, restores and verifications.
                    items:
                      description: A volume mount, written as in a container.
                      properties:
                        mountPath:
                          description: The absolute path at which to mount the volume. It must not hide a directory that the operator mounts.
                          maxLength: 200
                          minLength: 2
                          type: string
                          x-kubernetes-validations:
                          - message: mountPath must be an absolute path without empty, . or .. components
                            rule: self.matches('^(/[.]?[^/.][^/]*)+/?$')
                          - message: 'this mountPath would hide the member''s data or the operator''s files: choose another directory'
                            rule: '!self.matches(''^/(var/lib/etcd|etc/etcd/(tls|archive|identity)|scratch)(/|$)'')'
                        name:
                          description: The name of an entry in volumes.
                          maxLength: 63
                          minLength: 1
                          type: string
                        readOnly:
                          description: Whether the mount is read-only.
                          nullable: true
                          type: boolean
                        subPath:
                          description: The path within the volume to mount. Defaults to its root.
                          nullable: true
                          type: string
                      required:
                      - mountPath
                      - name
                      type: object
                    maxItems: 32
                    type: array
                    x-kubernetes-list-map-keys:
                    - mountPath
                    x-kubernetes-list-type: map
                  volumes:
                    description: |-
                      Additional volumes. A pod starts even if the Secret or ConfigMap of a volume is missing, unless the volume sets
                      `optional: false`.
                    items:
                      description: A volume, written as in a pod.
                      properties:
                        configMap:
                          description: A ConfigMap to mount.
                          nullable: true
                          properties:
                            defaultMode:
                              description: 'defaultMode is optional: mode bits used to set permissions on created files by default. Must be an octal value between 0000 and 0777 or a decimal value between 0 and 511. YAML accepts both octal and decimal values, JSON requires decimal values for mode bits. Defaults to 0644. Directories within the path are not affected by this setting. This might be in conflict with other options that affect the file mode, like fsGroup, and the result can be other mode bits set.'
                              format: int32
                              type: integer
                            defaultUser:
                              description: 'defaultUser is Optional: The owner UID of the created files by default. The defaultUser field is only used as a fallback when the item-level user field is unset. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                              format: int64
                              type: integer
                            items:
                              description: items if unspecified, each key-value pair in the Data field of the referenced ConfigMap will be projected into the volume as a file whose name is the key and content is the value. If specified, the listed keys will be projected into the specified paths, and unlisted keys will not be present. If a key is specified which is not present in the ConfigMap, the volume setup will error unless it is marked optional. Paths must be relative and may not contain the '..' path or start with '..'.
                              items:
                                description: Maps a string key to a path within a volume.
                                properties:
                                  key:
                                    description: key is the key to project.
                                    type: string
                                  mode:
                                    description: 'mode is Optional: mode bits used to set permissions on this file. Must be an octal value between 0000 and 0777 or a decimal value between 0 and 511. YAML accepts both octal and decimal values, JSON requires decimal values for mode bits. If not specified, the volume defaultMode will be used. This might be in conflict with other options that affect the file mode, like fsGroup, and the result can be other mode bits set.'
                                    format: int32
                                    type: integer
                                  path:
                                    description: path is the relative path of the file to map the key to. May not be an absolute path. May not contain the path element '..'. May not start with the string '..'.
                                    type: string
                                  user:
                                    description: 'user is Optional: The owner UID of the created file. If specified, the item-level user field takes precedence over defaultUser. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                                    format: int64
                                    type: integer
                                required:
                                - key
                                - path
                                type: object
                              type: array
                            name:
                              description: 'Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names'
                              type: string
                            optional:
                              description: optional specify whether the ConfigMap or its keys must be defined
                              type: boolean
                          required:
                          - name
                          type: object
                        csi:
                          description: An ephemeral CSI volume.
                          nullable: true
                          properties:
                            driver:
                              description: driver is the name of the CSI driver that handles this volume. Consult with your admin for the correct name as registered in the cluster.
                              type: string
                            fsType:
                              description: fsType to mount. Ex. "ext4", "xfs", "ntfs". If not provided, the empty value is passed to the associated CSI driver which will determine the default filesystem to apply.
                              type: string
                            nodePublishSecretRef:
                              description: nodePublishSecretRef is a reference to the secret object containing sensitive information to pass to the CSI driver to complete the CSI NodePublishVolume and NodeUnpublishVolume calls. This field is optional, and  may be empty if no secret is required. If the secret object contains more than one secret, all secret references are passed.
                              properties:
                                name:
                                  description: 'Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names'
                                  type: string
                              required:
                              - name
                              type: object
                            readOnly:
                              description: readOnly specifies a read-only configuration for the volume. Defaults to false (read/write).
                              type: boolean
                            volumeAttributes:
                              additionalProperties:
                                type: string
                              description: volumeAttributes stores driver-specific properties that are passed to the CSI driver. Consult your driver's documentation for supported values.
                              type: object
                          required:
                          - driver
                          type: object
                        emptyDir:
                          description: A temporary directory.
                          nullable: true
                          properties:
                            medium:
                              description: 'medium represents what type of storage medium should back this directory. The default is "" which means to use the node''s default medium. Must be an empty string (default) or Memory. More info: https://kubernetes.io/docs/concepts/storage/volumes#emptydir'
                              type: string
                            mode:
                              description: mode specifies the permission bits for the emptyDir directory, in numeric notation (e.g., 0755, 01777). Must be a value between 0000 and 01777. If not specified, defaults to 0777. This might be in conflict with other options that affect the file mode, like fsGroup. If fsGroup is specified, the fsGroup permissions will override the mode specified here. This field has no effect on Windows. This field is alpha and requires EmptyDirVolumeMode featuregate to be enabled.
                              format: int32
                              type: integer
                            sizeLimit:
                              description: 'sizeLimit is the total amount of local storage required for this EmptyDir volume. The size limit is also applicable for memory medium. The maximum usage on memory medium EmptyDir would be the minimum value between the SizeLimit specified here and the sum of memory limits of all containers in a pod. The default is nil which means that the limit is undefined. More info: https://kubernetes.io/docs/concepts/storage/volumes#emptydir'
                              nullable: true
                              x-kubernetes-int-or-string: true
                          type: object
                        name:
                          description: The name of the volume. `data`, `tls`, `archive` and `identity` are reserved.
                          maxLength: 63
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the volume names data, tls, archive and identity are reserved
                            rule: '!(self in [''data'', ''tls'', ''archive'', ''identity''])'
                        projected:
                          description: A projected volume.
                          nullable: true
                          properties:
                            defaultMode:
                              description: defaultMode are the mode bits used to set permissions on created files by default. Must be an octal value between 0000 and 0777 or a decimal value between 0 and 511. YAML accepts both octal and decimal values, JSON requires decimal values for mode bits. Directories within the path are not affected by this setting. This might be in conflict with other options that affect the file mode, like fsGroup, and the result can be other mode bits set.
                              format: int32
                              type: integer
                            defaultUser:
                              description: 'defaultUser is Optional: The owner UID of the created files by default. The defaultUser field is only used as a fallback when the item-level user field is unset. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                              format: int64
                              type: integer
                            sources:
                              description: sources is the list of volume projections. Each entry in this list handles one source.
                              items:
                                description: Projection that may be projected along with other supported volume types. Exactly one of these fields must be set.
                                properties:
                                  clusterTrustBundle:
                                    description: |-
                                      ClusterTrustBundle allows a pod to access the `.spec.trustBundle` field of ClusterTrustBundle objects in an auto-updating file.

                                      Alpha, gated by the ClusterTrustBundleProjection feature gate.

                                      ClusterTrustBundle objects can either be selected by name, or by the combination of signer name and a label selector.

                                      Kubelet performs aggressive normalization of the PEM contents written into the pod filesystem.  Esoteric PEM features such as inter-block comments and block headers are stripped.  Certificates are deduplicated. The ordering of certificates within the file is arbitrary, and Kubelet may change the order over time.
                                    properties:
                                      labelSelector:
                                        description: Select all ClusterTrustBundles that match this label selector.  Only has effect if signerName is set.  Mutually-exclusive with name.  If unset, interpreted as "match nothing".  If set but empty, interpreted as "match everything".
                                        properties:
                                          matchExpressions:
                                            description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                                            items:
                                              description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                                              properties:
                                                key:
                                                  description: key is the label key that the selector applies to.
                                                  type: string
                                                operator:
                                                  description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                                                  type: string
                                                values:
                                                  description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                                                  items:
                                                    type: string
                                                  type: array
                                              required:
                                              - key
                                              - operator
                                              type: object
                                            type: array
                                          matchLabels:
                                            additionalProperties:
                                              type: string
                                            description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                                            type: object
                                        type: object
                                      name:
                                        description: Select a single ClusterTrustBundle by object name.  Mutually-exclusive with signerName and labelSelector.
                                        type: string
                                      optional:
                                        description: If true, don't block pod startup if the referenced ClusterTrustBundle(s) aren't available.  If using name, then the named ClusterTrustBundle is allowed not to exist.  If using signerName, then the combination of signerName and labelSelector is allowed to match zero ClusterTrustBundles.
                                        type: boolean
                                      path:
                                        description: Relative path from the volume root to write the bundle.
                                        type: string
                                      signerName:
                                        description: Select all ClusterTrustBundles that match this signer name. Mutually-exclusive with name.  The contents of all selected ClusterTrustBundles will be unified and deduplicated.
                                        type: string
                                      user:
                                        description: 'user is Optional: The owner UID of the created file. If specified, the item-level user field takes precedence over defaultUser. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                                        format: int64
                                        type: integer
                                    required:
                                    - path
                                    type: object
                                  configMap:
                                    description: configMap information about the configMap data to project
                                    properties:
                                      items:
                                        description: items if unspecified, each key-value pair in the Data field of the referenced ConfigMap will be projected into the volume as a file whose name is the key and content is the value. If specified, the listed keys will be projected into the specified paths, and unlisted keys will not be present. If a key is specified which is not present in the ConfigMap, the volume setup will error unless it is marked optional. Paths must be relative and may not contain the '..' path or start with '..'.
                                        items:
                                          description: Maps a string key to a path within a volume.
                                          properties:
                                            key:
                                              description: key is the key to project.
                                              type: string
                                            mode:
                                              description: 'mode is Optional: mode bits used to set permissions on this file. Must be an octal value between 0000 and 0777 or a decimal value between 0 and 511. YAML accepts both octal and decimal values, JSON requires decimal values for mode bits. If not specified, the volume defaultMode will be used. This might be in conflict with other options that affect the file mode, like fsGroup, and the result can be other mode bits set.'
                                              format: int32
                                              type: integer
                                            path:
                                              description: path is the relative path of the file to map the key to. May not be an absolute path. May not contain the path element '..'. May not start with the string '..'.
                                              type: string
                                            user:
                                              description: 'user is Optional: The owner UID of the created file. If specified, the item-level user field takes precedence over defaultUser. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                                              format: int64
                                              type: integer
                                          required:
                                          - key
                                          - path
                                          type: object
                                        type: array
                                      name:
                                        description: 'Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names'
                                        type: string
                                      optional:
                                        description: optional specify whether the ConfigMap or its keys must be defined
                                        type: boolean
                                    required:
                                    - name
                                    type: object
                                  downwardAPI:
                                    description: downwardAPI information about the downwardAPI data to project
                                    properties:
                                      items:
                                        description: Items is a list of DownwardAPIVolume file
                                        items:
                                          description: DownwardAPIVolumeFile represents information to create the file containing the pod field
                                          properties:
                                            fieldRef:
                                              description: 'Required: Selects a field of the pod: only annotations, labels, name, namespace and uid are supported.'
                                              properties:
                                                apiVersion:
                                                  description: Version of the schema the FieldPath is written in terms of, defaults to "v1".
                                                  type: string
                                                fieldPath:
                                                  description: Path of the field to select in the specified API version.
                                                  type: string
                                              required:
                                              - fieldPath
                                              type: object
                                            mode:
                                              description: 'Optional: mode bits used to set permissions on this file, must be an octal value between 0000 and 0777 or a decimal value between 0 and 511. YAML accepts both octal and decimal values, JSON requires decimal values for mode bits. If not specified, the volume defaultMode will be used. This might be in conflict with other options that affect the file mode, like fsGroup, and the result can be other mode bits set.'
                                              format: int32
                                              type: integer
                                            path:
                                              description: 'Required: Path is  the relative path name of the file to be created. Must not be absolute or contain the ''..'' path. Must be utf-8 encoded. The first item of the relative path must not start with ''..'''
                                              type: string
                                            resourceFieldRef:
                                              description: 'Selects a resource of the container: only resources limits and requests (limits.cpu, limits.memory, requests.cpu and requests.memory) are currently supported.'
                                              properties:
                                                containerName:
                                                  description: 'Container name: required for volumes, optional for env vars'
                                                  type: string
                                                divisor:
                                                  description: Specifies the output format of the exposed resources, defaults to "1"
                                                  nullable: true
                                                  x-kubernetes-int-or-string: true
                                                resource:
                                                  description: 'Required: resource to select'
                                                  type: string
                                              required:
                                              - resource
                                              type: object
                                            user:
                                              description: 'user is Optional: The owner UID of the created file. If specified, the item-level user field takes precedence over defaultUser. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                                              format: int64
                                              type: integer
                                          required:
                                          - path
                                          type: object
                                        type: array
                                    type: object
                                  podCertificate:
                                    description: |-
                                      Projects an auto-rotating credential bundle (private key and certificate chain) that the pod can use either as a TLS client or server.

                                      Kubelet generates a private key and uses it to send a PodCertificateRequest to the named signer.  Once the signer approves the request and issues a certificate chain, Kubelet writes the key and certificate chain to the pod filesystem.  The pod does not start until certificates have been issued for each podCertificate projected volume source in its spec.

                                      Kubelet will begin trying to rotate the certificate at the time indicated by the signer using the PodCertificateRequest.Status.BeginRefreshAt timestamp.

                                      Kubelet can write a single file, indicated by the credentialBundlePath field, or separate files, indicated by the keyPath and certificateChainPath fields.

                                      The credential bundle is a single file in PEM format.  The first PEM entry is the private key (in PKCS#8 format), and the remaining PEM entries are the certificate chain issued by the signer (typically, signers will return their certificate chain in leaf-to-root order).

                                      Prefer using the credential bundle format, since your application code can read it atomically.  If you use keyPath and certificateChainPath, your application must make two separate file reads. If these coincide with a certificate rotation, it is possible that the private key and leaf certificate you read may not correspond to each other.  Your application will need to check for this condition, and re-read until they are consistent.

                                      The named signer controls chooses the format of the certificate it issues; consult the signer implementation's documentation to learn how to use the certificates it issues.
                                    properties:
                                      certificateChainPath:
                                        description: |-
                                          Write the certificate chain at this path in the projected volume.

                                          Most applications should use credentialBundlePath.  When using keyPath and certificateChainPath, your application needs to check that the key and leaf certificate are consistent, because it is possible to read the files mid-rotation.
                                        type: string
                                      credentialBundlePath:
                                        description: |-
                                          Write the credential bundle at this path in the projected volume.

                                          The credential bundle is a single file that contains multiple PEM blocks. The first PEM block is a PRIVATE KEY block, containing a PKCS#8 private key.

                                          The remaining blocks are CERTIFICATE blocks, containing the issued certificate chain from the signer (leaf and any intermediates).

                                          Using credentialBundlePath lets your Pod's application code make a single atomic read that retrieves a consistent key and certificate chain.  If you project them to separate files, your application code will need to additionally check that the leaf certificate was issued to the key.
                                        type: string
                                      keyPath:
                                        description: |-
                                          Write the key at this path in the projected volume.

                                          Most applications should use credentialBundlePath.  When using keyPath and certificateChainPath, your application needs to check that the key and leaf certificate are consistent, because it is possible to read the files mid-rotation.
                                        type: string
                                      keyType:
                                        description: |-
                                          The type of keypair Kubelet will generate for the pod.

                                          Valid values are "RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", and "ED25519".
                                        type: string
                                      maxExpirationSeconds:
                                        description: |-
                                          maxExpirationSeconds is the maximum lifetime permitted for the certificate.

                                          Kubelet copies this value verbatim into the PodCertificateRequests it generates for this projection.

                                          If omitted, kube-apiserver will set it to 86400(24 hours). kube-apiserver will reject values shorter than 3600 (1 hour).  The maximum allowable value is 7862400 (91 days).

                                          The signer implementation is then free to issue a certificate with any lifetime *shorter* than MaxExpirationSeconds, but no shorter than 3600 seconds (1 hour).  This constraint is enforced by kube-apiserver. `kubernetes.io` signers will never issue certificates with a lifetime longer than 24 hours.
                                        format: int32
                                        type: integer
                                      signerName:
                                        description: Kubelet's generated CSRs will be addressed to this signer.
                                        type: string
                                      user:
                                        description: 'user is Optional: The owner UID of the created file. If specified, the item-level user field takes precedence over defaultUser. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                                        format: int64
                                        type: integer
                                      userAnnotations:
                                        additionalProperties:
                                          type: string
                                        description: |-
                                          userAnnotations allow pod authors to pass additional information to the signer implementation.  Kubernetes does not restrict or validate this metadata in any way.

                                          These values are copied verbatim into the `spec.unverifiedUserAnnotations` field of the PodCertificateRequest objects that Kubelet creates.

                                          Entries are subject to the same validation as object metadata annotations, with the addition that all keys must be domain-prefixed. No restrictions are placed on values, except an overall size limitation on the entire field.

                                          Signers should document the keys and values they support. Signers should deny requests that contain keys they do not recognize.
                                        type: object
                                    required:
                                    - keyType
                                    - signerName
                                    type: object
                                  secret:
                                    description: secret information about the secret data to project
                                    properties:
                                      items:
                                        description: items if unspecified, each key-value pair in the Data field of the referenced Secret will be projected into the volume as a file whose name is the key and content is the value. If specified, the listed keys will be projected into the specified paths, and unlisted keys will not be present. If a key is specified which is not present in the Secret, the volume setup will error unless it is marked optional. Paths must be relative and may not contain the '..' path or start with '..'.
                                        items:
                                          description: Maps a string key to a path within a volume.
                                          properties:
                                            key:
                                              description: key is the key to project.
                                              type: string
                                            mode:
                                              description: 'mode is Optional: mode bits used to set permissions on this file. Must be an octal value between 0000 and 0777 or a decimal value between 0 and 511. YAML accepts both octal and decimal values, JSON requires decimal values for mode bits. If not specified, the volume defaultMode will be used. This might be in conflict with other options that affect the file mode, like fsGroup, and the result can be other mode bits set.'
                                              format: int32
                                              type: integer
                                            path:
                                              description: path is the relative path of the file to map the key to. May not be an absolute path. May not contain the path element '..'. May not start with the string '..'.
                                              type: string
                                            user:
                                              description: 'user is Optional: The owner UID of the created file. If specified, the item-level user field takes precedence over defaultUser. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                                              format: int64
                                              type: integer
                                          required:
                                          - key
                                          - path
                                          type: object
                                        type: array
                                      name:
                                        description: 'Name of the referent. This field is effectively required, but due to backwards compatibility is allowed to be empty. Instances of this type with an empty value here are almost certainly wrong. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#names'
                                        type: string
                                      optional:
                                        description: optional field specify whether the Secret or its key must be defined
                                        type: boolean
                                    required:
                                    - name
                                    type: object
                                  serviceAccountToken:
                                    description: serviceAccountToken is information about the serviceAccountToken data to project
                                    properties:
                                      audience:
                                        description: audience is the intended audience of the token. A recipient of a token must identify itself with an identifier specified in the audience of the token, and otherwise should reject the token. The audience defaults to the identifier of the apiserver.
                                        type: string
                                      expirationSeconds:
                                        description: expirationSeconds is the requested duration of validity of the service account token. As the token approaches expiration, the kubelet volume plugin will proactively rotate the service account token. The kubelet will start trying to rotate the token if the token is older than 80 percent of its time to live or if the token is older than 24 hours.Defaults to 1 hour and must be at least 10 minutes.
                                        format: int64
                                        type: integer
                                      path:
                                        description: path is the path relative to the mount point of the file to project the token into.
                                        type: string
                                      user:
                                        description: 'user is Optional: The owner UID of the created file. If specified, the item-level user field takes precedence over defaultUser. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                                        format: int64
                                        type: integer
                                    required:
                                    - path
                                    type: object
                                type: object
                              type: array
                          type: object
                        secret:
                          description: A Secret to mount.
                          nullable: true
                          properties:
                            defaultMode:
                              description: 'defaultMode is Optional: mode bits used to set permissions on created files by default. Must be an octal value between 0000 and 0777 or a decimal value between 0 and 511. YAML accepts both octal and decimal values, JSON requires decimal values for mode bits. Defaults to 0644. Directories within the path are not affected by this setting. This might be in conflict with other options that affect the file mode, like fsGroup, and the result can be other mode bits set.'
                              format: int32
                              type: integer
                            defaultUser:
                              description: 'defaultUser is Optional: The owner UID of the created files by default. The defaultUser field is only used as a fallback when the item-level user field is unset. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                              format: int64
                              type: integer
                            items:
                              description: items If unspecified, each key-value pair in the Data field of the referenced Secret will be projected into the volume as a file whose name is the key and content is the value. If specified, the listed keys will be projected into the specified paths, and unlisted keys will not be present. If a key is specified which is not present in the Secret, the volume setup will error unless it is marked optional. Paths must be relative and may not contain the '..' path or start with '..'.
                              items:
                                description: Maps a string key to a path within a volume.
                                properties:
                                  key:
                                    description: key is the key to project.
                                    type: string
                                  mode:
                                    description: 'mode is Optional: mode bits used to set permissions on this file. Must be an octal value between 0000 and 0777 or a decimal value between 0 and 511. YAML accepts both octal and decimal values, JSON requires decimal values for mode bits. If not specified, the volume defaultMode will be used. This might be in conflict with other options that affect the file mode, like fsGroup, and the result can be other mode bits set.'
                                    format: int32
                                    type: integer
                                  path:
                                    description: path is the relative path of the file to map the key to. May not be an absolute path. May not contain the path element '..'. May not start with the string '..'.
                                    type: string
                                  user:
                                    description: 'user is Optional: The owner UID of the created file. If specified, the item-level user field takes precedence over defaultUser. (Alpha) This field requires the AtomicWriteVolumeUserFields feature gate to be enabled.'
                                    format: int64
                                    type: integer
                                required:
                                - key
                                - path
                                type: object
                              type: array
                            optional:
                              description: optional field specify whether the Secret or its keys must be defined
                              type: boolean
                            secretName:
                              description: 'secretName is the name of the secret in the pod''s namespace to use. More info: https://kubernetes.io/docs/concepts/storage/volumes#secret'
                              type: string
                          type: object
                      required:
                      - name
                      type: object
                      x-kubernetes-validations:
                      - message: choose one of secret, configMap, projected, emptyDir and csi
                        rule: '[has(self.secret), has(self.configMap), has(self.projected), has(self.emptyDir), has(self.csi)].filter(given, given).size() == 1'
                    maxItems: 32
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                type: object
                x-kubernetes-validations:
                - message: each of volumeMounts must name one of volumes
                  rule: '!has(self.volumeMounts) || self.volumeMounts.all(mount, has(self.volumes) && self.volumes.exists(volume, volume.name == mount.name))'
              program:
                default: retcd
                description: 'The server that the members run: `retcd` or upstream `etcd`.'
                enum:
                - retcd
                - etcd
                type: string
              quotas:
                description: |-
                  Limits the keys and bytes under prefixes. A rule that you remove from this list is deleted, and `[]` deletes all
                  rules that came from it. If the field is absent, no rule is changed. Rules for other prefixes, which were set with
                  etcdctl, are kept.
                items:
                  description: A quota rule for one key prefix.
                  properties:
                    eachChild:
                      description: If true, the limits apply to each child of the prefix separately, such as `/tenants/a/` under `/tenants/`.
                      type: boolean
                    maxBytes:
                      description: |-
                        The maximum size of the current keys and values, such as `500Mi`. History is not counted. If absent, the size is
                        not limited.
                      maxLength: 20
                      nullable: true
                      type: string
                      x-kubernetes-validations:
                      - message: maxBytes must be a number of bytes, or a number with the unit Ki, Mi, Gi, k, M or G, such as 500Mi
                        rule: self.matches(r'^([0-9]{1,15}|[0-9]{1,9}(\.[0-9]{1,3})?(k|M|G|Ki|Mi|Gi))$')
                    maxKeys:
                      description: The maximum number of keys. 0 allows none. If absent, the number is not limited.
                      format: int64
                      minimum: 0.0
                      nullable: true
                      type: integer
                    mode:
                      default: enforce
                      description: '`enforce` refuses writes over the limits. `warn` only logs and counts them.'
                      enum:
                      - enforce
                      - warn
                      type: string
                    prefix:
                      description: The key prefix. The empty string covers all keys.
                      maxLength: 256
                      type: string
                      x-kubernetes-validations:
                      - message: the keys under __retcd/quota/ hold the rules and cannot be limited
                        rule: '!self.startsWith(''__retcd/quota/'')'
                    writeRate:
                      description: |-
                        The maximum size written per second through each member, such as `100Ki`, and at least `1k`. If absent, the rate
                        is not limited.
                      maxLength: 20
                      nullable: true
                      type: string
                      x-kubernetes-validations:
                      - message: writeRate must be a number of bytes, or a number with the unit Ki, Mi, Gi, k, M or G, such as 100Ki
                        rule: self.matches(r'^([0-9]{1,15}|[0-9]{1,9}(\.[0-9]{1,3})?(k|M|G|Ki|Mi|Gi))$')
                  required:
                  - prefix
                  type: object
                  x-kubernetes-validations:
                  - message: set maxKeys, maxBytes or writeRate
                    rule: has(self.maxKeys) || has(self.maxBytes) || has(self.writeRate)
                maxItems: 100
                nullable: true
                type: array
                x-kubernetes-list-map-keys:
                - prefix
                x-kubernetes-list-type: map
              restore:
                description: |-
                  Bootstraps a new cluster from a backup archive. It is ignored once the cluster has served. If PVCs of an earlier
                  cluster with this name exist, the cluster resumes from them, unless this field names another archive or a recovery
                  target that they were not restored to: it then reports `NameTaken`.
                  To restore a running cluster, create an EtcdRestore.
                nullable: true
                properties:
                  ifArchiveHasData:
                    description: |-
                      If true, the operator restores the newest state if the archive holds backup data, and starts an empty cluster if
                      it holds none. If the archive cannot be read, the operator waits instead of starting an empty cluster. This
                      setting can stay in Git, and can be added to a running cluster.
                    type: boolean
                  line:
                    description: The timeline to restore from, if the archive has several.
                    format: int64
                    minimum: 1.0
                    nullable: true
                    type: integer
                  secret:
                    description: |-
                      A Secret with the object storage credentials, in the same format as backup.secret. Defaults to backup.secret. If
                      the archive is encrypted, put the private age key in the Secret's key `identity`.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  toMark:
                    description: Restores to this named restore point, such as the name of an EtcdBackup.
                    maxLength: 100
                    minLength: 1
                    nullable: true
                    type: string
                  toRevision:
                    description: Restores up to and including this revision.
                    format: int64
                    minimum: 1.0
                    nullable: true
                    type: integer
                  toTime:
                    description: Restores the state as of this time, such as `2026-12-20T09:42:07Z`.
                    format: date-time
                    nullable: true
                    type: string
                  url:
                    description: The archive URL. Defaults to backup.url.
                    maxLength: 1000
                    minLength: 1
                    nullable: true
                    pattern: ^(s3|gs|az)://[^/?@]+([/?].*)?$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: choose one of toRevision, toTime and toMark
                  rule: '[has(self.toRevision), has(self.toTime), has(self.toMark)].filter(given, given).size() <= 1'
                - message: 'ifArchiveHasData restores the newest state: remove toRevision, toTime, toMark and line'
                  rule: '!has(self.ifArchiveHasData) || !self.ifArchiveHasData || !(has(self.toRevision) || has(self.toTime) || has(self.toMark) || has(self.line))'
              services:
                description: Additional labels and annotations for the Services. Changing them restarts no member.
                nullable: true
                properties:
                  client:
                    description: The Service NAME, which clients connect to.
                    nullable: true
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Additional annotations.
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        description: Additional labels. The operator's own labels take precedence.
                        type: object
                    type: object
                  peers:
                    description: The headless Service NAME-peers, which gives members their DNS names.
                    nullable: true
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Additional annotations.
                        type: object
                      labels:
                        additionalProperties:
                          type: string
                        description: Additional labels. The operator's own labels take precedence.
                        type: object
                    type: object
                type: object
              size:
                default: 3
                description: |-
                  The number of members. Three members tolerate one failure, and five tolerate two. A size of 0 stops all members
                  and keeps their volumes.
                format: int32
                maximum: 9.0
                minimum: 0.0
                type: integer
              storage:
                default:
                  size: 8Gi
                description: |-
                  The volume of each member. PVCs are kept when the cluster is deleted, and a new cluster with the same name resumes
                  from them.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    description: Additional annotations for new and existing PVCs.
                    type: object
                  className:
                    description: The storage class of new PVCs. If absent, the default storage class is used.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  labels:
                    additionalProperties:
                      type: string
                    description: Additional labels for new and existing PVCs. The operator's own labels take precedence.
                    type: object
                  size:
                    default: 8Gi
                    description: |-
                      The size of each PVC. Raising it expands existing PVCs if their storage class allows that. Lowering it
                      corrects an unfinished expansion and applies to new PVCs, but shrinks no volume. Three times the quota plus
                      3Gi leaves space for a repair. Twice the quota is the minimum.
                    maxLength: 20
                    pattern: ^[1-9][0-9]*(Mi|Gi|Ti|M|G|T)?$
                    type: string
                    x-kubernetes-validations:
                    - message: 'size must be a whole number with the unit Mi, Gi, Ti, M, G or T: write 1536Mi for 1.5Gi'
                      rule: self.matches('^[1-9][0-9]*(Mi|Gi|Ti|M|G|T)?$')
                type: object
              tls:
                description: |-
                  Enables TLS and client certificate checks for clients and between members. With `{}`, the operator generates a
                  CA for this cluster. TLS cannot be enabled or disabled after creation.
                nullable: true
                properties:
                  extraNames:
                    description: |-
                      Additional DNS names and IP addresses for the members' certificate, such as those of a load balancer. Changing them
                      reissues the certificate, and restarts no member.
                    items:
                      maxLength: 253
                      pattern: ^(\*\.)?[-a-zA-Z0-9.:]+$
                      type: string
                    maxItems: 50
                    type: array
                  issuer:
                    description: The cert-manager issuer that signs the member and client certificates.
                    nullable: true
                    properties:
                      kind:
                        default: Issuer
                        description: Issuer or ClusterIssuer.
                        enum:
                        - Issuer
                        - ClusterIssuer
                        type: string
                      name:
                        description: The name of the issuer.
                        type: string
                    required:
                    - name
                    type: object
                  secret:
                    description: |-
                      A Secret with `tls.crt`, `tls.key` and `ca.crt`. The certificate must allow server and client authentication,
                      and be valid for `*.NAME-peers.NAMESPACE.svc`, `*.NAME-peers.NAMESPACE.svc.cluster.local` and the DNS names of
                      the Service NAME.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: choose one of secret and issuer
                  rule: '!(has(self.secret) && has(self.issuer))'
                - message: 'extraNames cannot be added to the certificate in tls.secret: issue it with those names'
                  rule: '!has(self.secret) || !has(self.extraNames) || size(self.extraNames) == 0'
              version:
                default: '3.7'
                description: |-
                  The etcd version, such as 3.7 or 3.7.1. Upgrades and downgrades pass through each minor version in between.
                  retcd emulates this minor version and ignores the patch number. Upstream etcd 3.5 must be 3.5.11 or later.
                maxLength: 20
                pattern: ^3\.([67](\.[0-9]{1,3})?|5(\.(1[1-9]|[2-9][0-9]|[1-9][0-9]{2}))?)$
                type: string
                x-kubernetes-validations:
                - message: version must be 3.5, 3.6 or 3.7, optionally with a patch number (3.5.11 or later), and without a leading v
                  rule: self.matches(r'^3\.([67](\.[0-9]{1,3})?|5(\.(1[1-9]|[2-9][0-9]|[1-9][0-9]{2}))?)$')
            type: object
            x-kubernetes-validations:
            - message: 'tls cannot be switched on or off later: to change it, restore a backup into a new cluster'
              rule: has(self.tls) == has(oldSelf.tls)
            - message: 'spec.program is etcd, but continuous backup needs program: retcd. Change spec.program, or remove spec.backup'
              rule: '!has(self.backup) || !has(self.program) || self.program != ''etcd'''
            - message: 'spec.program is etcd, but restore needs program: retcd. To switch to upstream etcd after the restore, remove spec.restore'
              rule: '!has(self.restore) || !has(self.program) || self.program != ''etcd'''
            - message: spec.program is etcd, but only retcd enforces quotas. Change spec.program, or remove spec.quotas
              rule: '!has(self.quotas) || size(self.quotas) == 0 || !has(self.program) || self.program != ''etcd'''
            - message: 'restore needs a url: set restore.url or backup.url'
              rule: '!has(self.restore) || has(self.restore.url) || has(self.backup)'
            - message: 'the names in certificates are set by the operator: to restrict them in spec.flags, use tls.secret'
              rule: '!has(self.flags) || (has(self.tls) && has(self.tls.secret)) || [''peer-cert-allowed-cn'',''peer-cert-allowed-hostname'',''client-cert-allowed-hostname''].all(name, !(name in self.flags))'
            - message: restore and adopt are mutually exclusive
              rule: '!(has(self.restore) && has(self.adopt))'
            - message: to adopt members that use TLS, set tls.secret or tls.issuer so that the new certificates are signed by the same CA as those of the existing members
              rule: '!has(self.adopt) || !has(self.tls) || has(self.tls.secret) || has(self.tls.issuer)'
            - message: 'adopt is for new clusters: it cannot be added or changed later'
              rule: '!has(self.adopt) || (has(oldSelf.adopt) && self.adopt == oldSelf.adopt)'
          status:
            description: The observed state of a cluster.
            nullable: true
            properties:
              accounts:
                description: The users and roles that the operator last applied.
                nullable: true
                properties:
                  from:
                    description: A fingerprint of the spec.auth that was applied, and of the cluster's epoch and ID.
                    type: string
                  roles:
                    description: The names of the roles.
                    items:
                      type: string
                    type: array
                  rootSecret:
                    description: The Secret that holds the password of root.
                    type: string
                  unconfirmedRoles:
                    description: The roles that are not in spec.auth, and may have been removed from it.
                    items:
                      type: string
                    type: array
                  unconfirmedUsers:
                    description: The users that are not in spec.auth, and may have been removed from it.
                    items:
                      type: string
                    type: array
                  unmarkedRoles:
                    description: |-
                      The roles that came from spec.auth before the operator marked each such role with an empty role
                      `retcd.io/managed/NAME`. A restore of data from that time does not bring them back.
                    items:
                      type: string
                    nullable: true
                    type: array
                  unmarkedUsers:
                    description: |-
                      The users that came from spec.auth before the operator marked such users with the role `retcd.io/managed`. A restore
                      of data from that time does not bring them back.
                    items:
                      type: string
                    nullable: true
                    type: array
                  users:
                    additionalProperties:
                      type: string
                    description: Maps each user to the resource version of its password Secret.
                    type: object
                required:
                - from
                - rootSecret
                type: object
                x-kubernetes-preserve-unknown-fields: true
              adopted:
                description: Whether the adoption of the StatefulSet is complete.
                type: boolean
              awaitsAccounts:
                description: |-
                  Whether spec.auth is still to be applied after a restore or a promotion. The client Service selects no member
                  until then.
                type: boolean
              clusterId:
                description: The etcd cluster ID in hexadecimal. It is set when the cluster first serves.
                nullable: true
                type: string
              conditions:
                description: |-
                  The conditions of the cluster, each with a reason and a message that names the next step.
                  `Available` is true if a quorum is serving. If it is false, the reason is `Starting`, `Restoring`, `Recovering`,
                  `Hibernated`, `NotServing` (a quorum runs, but refuses requests), `NoQuorum` (the quorum may return),
                  `QuorumLost` (too many members lost their data) or `DataLost`.
                  `Progressing` is true with the reason `Starting`, `Growing`, `Shrinking`, `Replacing`, `Rolling`, `Upgrading`,
                  `Restoring`, `Recovering`, `Adopting`, `Expanding`, `Waiting` or `Blocked`, and false with `Settled`, `Paused` or `Hibernated`.
                  `Degraded` is true if a member, a volume or a Secret has a problem, with a reason such as `ImageMissing`,
                  `Unschedulable`, `OutOfMemory`, `DiskFull`, `VolumeLost`, `Crashing`, `NodeLost`, `QuotaExceeded`,
                  `NotServing`, `Quarantined`, `Fenced`, `AdoptionRefused`, `MembersUnreachable`, `HealthCheckFailed`, `Unreadable`,
                  `SecretMissing`, `CertificateExpired`, `UpgradeBlocked`, `RestoreFailed` or `RestoreRetrying`. If it is false,
                  the reason is `Healthy`.
                  `BackedUp` is present if spec.backup is set. It is true with the reason `Continuous` if the archive has a full
                  backup and receives every change. If it is false, the reason is `Starting`, `Failing`, `SecretMissing`,
                  `SecretInvalid` or `Unknown`.
                  `QuotasEnforced` is present if spec.quotas is set. It is true with the reason `Enforced`. If it is false, the
                  reason is `Pending`, `QuotaRuleFailed`, `QuotaRuleConflict` or `QuotaRulesIgnored`.
                  `Ready` is true if at least spec.size members are serving.
                  Present only while true: `Reconciling` (a change is in progress), `Stalled` (the change needs user action),
                  `SharedNode` (the failure of one node would cost the quorum), and `SmallVolume` (storage.size is below twice the
                  quota).
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              epoch:
                default: 0
                description: |-
                  Increases whenever the cluster restarts from other data, after a restore or a promotion. Only members whose
                  spec.epoch has this value run.
                format: int32
                type: integer
              inheritedData:
                description: |-
                  Whether the cluster began with the data of existing PVCs or of an archive. An EtcdRestore that discards writes
                  then needs this cluster's UID in its annotation `retcd.io/cluster-uid`.
                type: boolean
              lastMove:
                description: The member that was last chosen to get the settings in the spec.
                nullable: true
                properties:
                  member:
                    description: The name of the member.
                    type: string
                  pending:
                    description: Whether its pod is still to be replaced. Other members' new pods get the settings with which they last served.
                    type: boolean
                  trial:
                    description: Whether the member is trying new settings. Until it has been ready for 60 seconds, other voters keep theirs.
                    nullable: true
                    type: boolean
                required:
                - member
                - pending
                type: object
                x-kubernetes-preserve-unknown-fields: true
              lastSettings:
                description: The last settings with which a member served, as JSON. A voter with no record of its own restarts with these.
                nullable: true
                type: string
              leader:
                description: The name of the Raft leader.
                nullable: true
                type: string
              manualAuthEpoch:
                description: |-
                  The last epoch in which authentication was seen enabled without spec.auth. It is removed when a user disables
                  authentication.
                format: int32
                nullable: true
                type: integer
              members:
                default: 0
                description: The number of members.
                format: int32
                type: integer
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              oldestRestorableTime:
                description: |-
                  The earliest time that a restore can reach on the archive's current timeline, as the members last reported it. Absent
                  until there is a full backup.
                format: date-time
                nullable: true
                type: string
              operator:
                description: The operator installation that manages this cluster, identified by the namespace and name of its Lease.
                nullable: true
                type: string
              quotas:
                description: The prefixes whose quota rules the operator manages.
                items:
                  type: string
                type: array
              ready:
                default: 0
                description: The number of members that are serving.
                format: int32
                type: integer
              release:
                description: The program, version and image that members run or are being updated to.
                nullable: true
                properties:
                  image:
                    description: The member image.
                    type: string
                  program:
                    description: '`retcd` or `etcd`.'
                    type: string
                  version:
                    description: The version of upstream etcd, or the etcd version that retcd emulates.
                    type: string
                required:
                - image
                - program
                - version
                type: object
                x-kubernetes-preserve-unknown-fields: true
              restores:
                description: The EtcdRestores that were created for this cluster. One that is created again is not run.
                items:
                  description: An EtcdRestore that the operator has seen.
                  properties:
                    fingerprint:
                      description: A fingerprint of its spec. Absent in the entry of a completed restore, whose name cannot be used with any spec.
                      nullable: true
                      type: string
                    name:
                      description: The name of the EtcdRestore, or its generateName.
                      type: string
                    uid:
                      description: The UID of the EtcdRestore.
                      type: string
                  required:
                  - name
                  - uid
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              revisionCeiling:
                description: |-
                  The highest revision that the operator has seen, rounded up to a million. A restore or a promotion continues
                  above it.
                format: int64
                nullable: true
                type: integer
              selector:
                default: ''
                description: The label selector for the pods of voting members.
                type: string
              summary:
                default: ''
                description: The reason of the most important condition.
                type: string
              version:
                description: The lowest version that a member reports.
                nullable: true
                type: string
            type: object
            x-kubernetes-preserve-unknown-fields: true
        required:
        - spec
        title: EtcdCluster
        type: object
        x-kubernetes-validations:
        - message: the name must begin with a letter, have at most 40 letters, digits and dashes, and not end with -peers
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$') && !self.metadata.name.endsWith('-peers')
        - message: the EtcdCluster and the StatefulSet that it adopts must have different names
          rule: '!has(self.spec.adopt) || self.spec.adopt.statefulSet != self.metadata.name'
        - message: 'the Secret NAME-member is reserved for the operator: choose another name for tls.secret'
          rule: '!has(self.spec.tls) || !has(self.spec.tls.secret) || self.spec.tls.secret != self.metadata.name + ''-member'''
        - message: 'the Secret NAME-operator is reserved for the operator: choose another name for auth.rootSecret'
          rule: '!has(self.spec.auth) || !has(self.spec.auth.rootSecret) || self.spec.auth.rootSecret != self.metadata.name + ''-operator'''
        - message: 'spec.restore applies only to a new cluster: to restore an existing cluster, create an EtcdRestore'
          rule: '!has(self.spec.restore) || (has(self.spec.restore.ifArchiveHasData) && self.spec.restore.ifArchiveHasData) || (has(oldSelf.spec.restore) && self.spec.restore == oldSelf.spec.restore) || !has(self.status) || !has(self.status.clusterId)'
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.size
        statusReplicasPath: .status.members
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcdmembers.retcd.io
spec:
  group: retcd.io
  names:
    kind: EtcdMember
    plural: etcdmembers
    singular: etcdmember
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.role
      name: Role
      type: string
    - jsonPath: .status.version
      name: Version
      type: string
    - jsonPath: .status.summary
      name: Status
      type: string
    - jsonPath: .status.memberId
      name: Id
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1
    schema:
      openAPIV3Schema:
        description: One member of an EtcdCluster, managed by the operator. Its pod and its PVC have the same name.
        properties:
          spec:
            description: One member of an EtcdCluster, managed by the operator. Its pod and its PVC have the same name.
            properties:
              alone:
                description: Whether the member must start as a single-member cluster (`--force-new-cluster`).
                type: boolean
              begun:
                description: Whether the operator has allowed the member to start. If true, its volume may hold data.
                type: boolean
              cluster:
                description: The name of the EtcdCluster.
                type: string
              dataEpoch:
                description: |-
                  If the cluster was restarted from this member's data (`kubectl etcd promote`), the epoch that the data comes
                  from.
                format: int32
                nullable: true
                type: integer
              directory:
                description: The data directory on the volume; `data` if absent. Each restore or promotion uses a new directory.
                nullable: true
                type: string
              epoch:
                description: The epoch that the member belongs to. See status.epoch of the EtcdCluster.
                format: int32
                type: integer
              filling:
                description: Whether a restore is still writing to the volume. Until it completes, the member is not part of the cluster.
                type: boolean
              joined:
                description: Whether the member has received data from the cluster. From then on it never starts with an empty volume.
                type: boolean
              leaving:
                description: |-
                  Whether the member is being removed. This is irreversible: the member leaves the member list, then its pod and
                  PVC are deleted. In a cluster of fewer than three members, a former voter keeps its PVC as `LeftBehind`.
                type: boolean
              memberId:
                description: The etcd member ID in hexadecimal.
                nullable: true
                type: string
              raiseFailure:
                description: Why the member's last promotion could not raise the revision.
                nullable: true
                type: string
              raising:
                description: Whether a promoted member's data must still be copied to a directory with a raised revision.
                type: boolean
              restore:
                description: |-
                  The UID of the EtcdRestore that restarted the cluster from this member, or `birth` if the data was restored
                  through spec.restore of the EtcdCluster.
                nullable: true
                type: string
              start:
                description: 'How the member got its data: `New`, `Join`, `Restore` or `Recover`.'
                type: string
              volume:
                description: The UID of the member's PVC. Another PVC with the same name is not accepted in its place.
                nullable: true
                type: string
              voted:
                description: |-
                  Whether the member has ever been a voting member. If such a member loses its data, the operator replaces it
                  instead of restarting it with an empty volume.
                type: boolean
            required:
            - cluster
            - epoch
            - start
            type: object
            x-kubernetes-preserve-unknown-fields: true
          status:
            description: The observed state of a member.
            nullable: true
            properties:
              leftAt:
                description: The time when the member became `LeftBehind`. Its volume holds the data as of that time.
                format: date-time
                nullable: true
                type: string
              memberId:
                description: The etcd member ID in hexadecimal.
                nullable: true
                type: string
              notServingSince:
                description: The time since which the operator has not seen this voter serve. Absent while it serves.
                format: date-time
                nullable: true
                type: string
              raftIndex:
                description: The member's Raft index. Reported only while there is no quorum.
                format: int64
                nullable: true
                type: integer
              revision:
                description: The member's newest revision. Reported only while there is no quorum.
                format: int64
                nullable: true
                type: integer
              role:
                description: '`leader`, `voter` or `learner`.'
                nullable: true
                type: string
              summary:
                default: ''
                description: |-
                  `Serving`, `Joining`, `Starting`, `Waiting`, `Stopping`, `Down`, `DataLost`, `Restoring`, `Hibernated`,
                  `Damaged`, `Quarantined`, `NotServing`, `Fenced` or `LeftBehind`.
                  A `LeftBehind` member is no longer part of the cluster, but keeps its data until its PVC is
                  deleted.
                type: string
              version:
                description: The version that the member reports.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: EtcdMember
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcdbackups.retcd.io
spec:
  group: retcd.io
  names:
    kind: EtcdBackup
    plural: etcdbackups
    singular: etcdbackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .spec.kind
      name: Kind
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].status
      name: Complete
      type: string
    - jsonPath: .status.revision
      name: Revision
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1
    schema:
      openAPIV3Schema:
        description: A one-time restore point, full backup or archive verification. Requires an EtcdCluster with spec.backup.
        properties:
          spec:
            description: A one-time restore point, full backup or archive verification. Requires an EtcdCluster with spec.backup.
            properties:
              cluster:
                description: The name of the EtcdCluster, in the same namespace.
                maxLength: 63
                minLength: 1
                type: string
              kind:
                default: Mark
                description: |-
                  `Mark` creates a named restore point and copies nothing. `Full` uploads a full backup now. `Proof` verifies the archive by
                  restoring it onto a temporary volume.
                enum:
                - Mark
                - Full
                - Proof
                type: string
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: 'spec is immutable: create another EtcdBackup'
              rule: self == oldSelf
          status:
            nullable: true
            properties:
              conditions:
                description: |-
                  When the request has succeeded, the condition `Complete` is true with the reason `Done`. With the reason
                  `Running`, `NoCluster`, `NoArchive`, `NoMembers` or `Refused`, the operator keeps trying. The reason `Failed` is
                  final.
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              object:
                description: The name of the full backup's object in the archive.
                nullable: true
                type: string
              revision:
                description: The newest revision that the restore point or full backup contains.
                format: int64
                nullable: true
                type: integer
            type: object
            x-kubernetes-preserve-unknown-fields: true
        required:
        - spec
        title: EtcdBackup
        type: object
        x-kubernetes-validations:
        - message: the name of a mark (restore point) must have at most 100 characters
          rule: self.spec.kind != 'Mark' || self.metadata.name.size() <= 100
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: etcdrestores.retcd.io
spec:
  group: retcd.io
  names:
    kind: EtcdRestore
    plural: etcdrestores
    singular: etcdrestore
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].status
      name: Complete
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].reason
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1
    schema:
      openAPIV3Schema:
        description: Restores an EtcdCluster in place from an archive, or restarts it from the data of one member. Later writes are discarded. It runs once, even if its manifest is applied again.
        properties:
          spec:
            description: Restores an EtcdCluster in place from an archive, or restarts it from the data of one member.
            properties:
              cluster:
                description: |-
                  The name of the EtcdCluster, in the same namespace. Its members keep serving until the restored data is ready.
                  The PVCs of the old members are kept, so you can undo the restore with another EtcdRestore that names an old
                  member in `member`.
                maxLength: 63
                minLength: 1
                type: string
              line:
                description: The timeline to restore from, if the archive has several.
                format: int64
                minimum: 1.0
                nullable: true
                type: integer
              member:
                description: |-
                  Restarts the cluster from this member's data instead of an archive. Use it after a loss of quorum, or to undo a
                  restore. Writes that only other members hold are discarded.
                maxLength: 63
                minLength: 1
                nullable: true
                type: string
              secret:
                description: |-
                  A Secret with the object storage credentials, in the same format as the cluster's backup.secret. Defaults to
                  that Secret. If the archive is encrypted, put the private age key in the Secret's key `identity`.
                maxLength: 253
                minLength: 1
                nullable: true
                type: string
              toMark:
                description: Restores to this named restore point, such as the name of an EtcdBackup.
                maxLength: 100
                minLength: 1
                nullable: true
                type: string
              toRevision:
                description: Restores up to and including this revision. Without toRevision, toTime and toMark, the newest state is restored.
                format: int64
                minimum: 1.0
                nullable: true
                type: integer
              toTime:
                description: Restores the state as of this time, such as `2026-12-20T09:42:07Z`.
                format: date-time
                nullable: true
                type: string
              url:
                description: The archive URL. Defaults to the cluster's backup.url.
                maxLength: 1000
                minLength: 1
                nullable: true
                pattern: ^(s3|gs|az)://[^/?@]+([/?].*)?$
                type: string
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: 'spec is immutable: create another EtcdRestore'
              rule: self == oldSelf
            - message: choose one of member, toRevision, toTime and toMark
              rule: '[has(self.member), has(self.toRevision), has(self.toTime), has(self.toMark)].filter(given, given).size() <= 1'
            - message: url, secret and line cannot be combined with member
              rule: '!has(self.member) || !(has(self.url) || has(self.secret) || has(self.line))'
          status:
            nullable: true
            properties:
              conditions:
                description: |-
                  When the restore has succeeded, the condition `Complete` is true with the reason `Done`. With the reason
                  `Running`, `Waiting` or `NoArchive`, the restore continues automatically. `NoCluster` means that the EtcdCluster
                  does not exist. `Failed` is final and also sets the condition `Stalled`. If the cluster is serving, a failed
                  attempt is not retried.
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              withoutMajority:
                description: |-
                  The period in which the operator has seen no quorum. If spec.member is set, the operator restarts the cluster
                  from that member once this period has lasted one minute.
                nullable: true
                properties:
                  from:
                    description: The time of the first check that found no quorum.
                    format: date-time
                    type: string
                  until:
                    description: The time of the latest check that found no quorum.
                    format: date-time
                    type: string
                required:
                - from
                - until
                type: object
                x-kubernetes-preserve-unknown-fields: true
            type: object
            x-kubernetes-preserve-unknown-fields: true
        required:
        - spec
        title: EtcdRestore
        type: object
    served: true
    storage: true
    subresources:
      status: {}
