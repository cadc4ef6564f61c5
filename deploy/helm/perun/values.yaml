# All settings and their defaults. values.schema.json rejects unknown settings and invalid values.
image:  # Build the image with `docker/build.sh runtime` and push it to your registry.
  repository: perun
  tag: local
  pullPolicy: IfNotPresent

# Name of a Secret that contains api-keys.json, cluster-secret and worker-key (see deploy/k8s/README.md). If empty, the
# chart generates random keys and keeps them across upgrades. Set this if you render the chart without cluster access
# (Argo CD, `helm template`), because each rendering would generate new keys.
existingSecret: ""

coordinators:
  # Must be 1, 3, 5 or 7. Three replicas tolerate one failure, and five tolerate two. Before you lower this number,
  # remove the members from the Raft cluster (see deploy/k8s/README.md).
  replicas: 3
  settings:  # Flags for `perun coordinator`, without the leading dashes.
    state-wait: 120  # Seconds to wait for a failed worker pod to restart before its pipelines' state is reset.
  # Also detect terminated workers through the Kubernetes API. This is useful if a proxy blocks the workers' WebSocket
  # connections. Enabling it creates a Role that can watch pods.
  watchPods: false
  # Overrides the timing fields of the startup, liveness and readiness probes, such as liveness: { timeoutSeconds: 15 }.
  # By default, the startup probe allows ten minutes to load the Raft log.
  probes: {}
  storage: 1Gi
  storageClass: null  # null selects the cluster's default storage class.
  resources:
    requests: { cpu: 100m, memory: 64Mi }
    limits: { memory: 256Mi }
  pod: {}  # Additional pod spec fields, such as nodeSelector, tolerations or imagePullSecrets.
  extraVolumes: []  # Additional volumes of the pod.
  extraVolumeMounts: []  # Additional mounts of the container.

workers:
  # StatefulSet gives each worker a persistent volume. With Deployment, workers have no persistent volume, and only
  # standbys protect pipeline state (see deploy/k8s/README.md).
  kind: StatefulSet
  replicas: 2  # Ignored if autoscaling is enabled.
  autoscaling:  # Scales the workers by CPU usage. Requires metrics-server.
    enabled: false
    minReplicas: 2
    maxReplicas: 6
    cpuPercent: 70  # The target for average CPU usage, as a percentage of the CPU request.
  settings: {}  # Flags for `perun worker`, without the leading dashes.
  # The pod field that provides the worker's `zone` label. A standby is placed in a different zone from its primary. On
  # Kubernetes 1.35 or later, you can use metadata.labels['topology.kubernetes.io/zone'].
  zone: spec.nodeName
  # As for the coordinators. The startup probe waits until all standbys are in sync, so do not lower its
  # failureThreshold. A restart would only restart the copying.
  probes: {}
  storage: 1Gi  # Volume size per worker. Applies only to a StatefulSet.
  storageClass: null
  resources:
    requests: { cpu: 500m, memory: 128Mi }
    limits: { memory: 1Gi }
  pod: {}
  extraVolumes: []  # For example, a ConfigMap with a broker's CA certificate.
  extraVolumeMounts: []

# NetworkPolicy peers that may reach the API and the dashboard, such as `- namespaceSelector: {}`. An empty list allows
# all sources. Clients need an API key in either case.
clients: []

tls:
  # Name of a Secret with tls.crt, tls.key and ca.crt. Setting it enables TLS. deploy/k8s/README.md lists the names that
  # the certificate must cover.
  secretName: ""
  issuerRef: {}  # A cert-manager issuer that creates and renews the Secret, such as `{ name: plant-ca, kind: Issuer }`.
  workers: true  # Also use TLS on the workers' own ports. This requires a StatefulSet, whose pods have DNS names.
  clientAuth: none  # With `required`, coordinators and workers accept only clients with a certificate of the CA (mTLS).

ingress:  # Exposes the API and the dashboard.
  enabled: false
  host: ""
  className: ""
  annotations: {}
  tlsSecretName: ""  # The certificate that the ingress controller presents.

serviceMonitor:  # Requires the Prometheus Operator.
  enabled: false
  interval: 15s
  labels: {}  # Labels that your Prometheus selects, such as `release: kube-prometheus-stack`.
