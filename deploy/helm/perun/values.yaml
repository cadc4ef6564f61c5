# Every setting, with what it is without you. An unknown or impossible one is refused (values.schema.json).
image: perun:local              # docker/build.sh runtime makes it; push it to your registry and name it here
pullPolicy: IfNotPresent

# Name of a Secret with api-keys.json, cluster-secret and worker-key (README.md). Without one the chart makes it, with random keys, and keeps it.
# Needed where the cluster is not asked while the chart is rendered (Argo CD, `helm template`): the keys would be new ones each time.
existingSecret: ""

coordinators:
  replicas: 3                   # 1, 3 or 5: half of them, less one, may die
  settings:                     # flags of `perun coordinator` without their dashes
    state-wait: 60              # a pod needs longer than a process to come back to its disk
  watchPods: false              # ask Kubernetes, too, which workers are gone. For those behind a proxy without WebSockets; makes a Role
  storage: 1Gi
  storageClass: null            # null: that of the cluster
  resources:
    requests: { cpu: 100m, memory: 64Mi }
    limits: { memory: 256Mi }
  pod: {}                       # more of the pods' spec: nodeSelector, tolerations, priorityClassName, imagePullSecrets ...

workers:
  kind: StatefulSet             # each with a disk. Deployment: none; what pipelines remember is with their standbys only (deploy/k8s/README.md)
  replicas: 2
  maxReplicas: 6                # above `replicas`: as many as their processor time asks for (needs metrics-server)
  cpuPercent: 70                # of what they request, on average
  settings: {}                  # flags of `perun server`
  zone: spec.nodeName           # a standby runs in another zone. From Kubernetes 1.35 on: metadata.labels['topology.kubernetes.io/zone']
  storage: 1Gi                  # of a StatefulSet
  storageClass: null
  resources:
    requests: { cpu: 500m, memory: 128Mi }
    limits: { memory: 512Mi }
  pod: {}

# Who may use the API and the dashboard: peers of a NetworkPolicy, such as `- namespaceSelector: {}`. Empty: everybody who has a key.
clients: []
