---
# Source: perun/templates/coordinators.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: perun-coordinator
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: perun
      app.kubernetes.io/instance: perun
      app.kubernetes.io/component: coordinator
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: http }]
    - ports: [{ port: raft }]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: perun
              app.kubernetes.io/instance: perun
              app.kubernetes.io/component: coordinator
---
# Source: perun/templates/workers.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: perun-worker
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: perun
      app.kubernetes.io/instance: perun
      app.kubernetes.io/component: worker
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: metrics }]
    - ports: [{ port: http }]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: perun
              app.kubernetes.io/instance: perun
---
# Source: perun/templates/coordinators.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: perun-coordinator
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: perun
      app.kubernetes.io/instance: perun
      app.kubernetes.io/component: coordinator
---
# Source: perun/templates/workers.yaml
# Evict one worker at a time, so that a primary and its standby never stop together.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: perun-worker
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: perun
      app.kubernetes.io/instance: perun
      app.kubernetes.io/component: worker
---
# Source: perun/templates/coordinators.yaml
# Routes API and dashboard requests to any ready coordinator.
apiVersion: v1
kind: Service
metadata:
  name: perun
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
spec:
  selector:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
    app.kubernetes.io/component: coordinator
  ports:
    - { name: http, port: 9100, targetPort: http, appProtocol: http }
---
# Source: perun/templates/coordinators.yaml
# Headless service that lets coordinators resolve each other's names before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: perun-coordinator
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
    app.kubernetes.io/component: coordinator
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
    app.kubernetes.io/component: coordinator
  ports:
    - { name: http, port: 9100, targetPort: http }
    - { name: raft, port: 9101, targetPort: raft }
---
# Source: perun/templates/workers.yaml
apiVersion: v1
kind: Service
metadata:
  name: perun-worker
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
    app.kubernetes.io/component: worker
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # A worker that is shutting down must stay reachable until it has handed over its state.
  selector:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
    app.kubernetes.io/component: worker
  ports:
    - { name: metrics, port: 9090, targetPort: metrics }
---
# Source: perun/templates/coordinators.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: perun-coordinator
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
spec:
  serviceName: perun-coordinator
  replicas: 1
  podManagementPolicy: Parallel  # Start all pods together, because a coordinator needs its peers to become ready.
  ordinals: { start: 1 }  # The pod ordinal is the Raft node id.
  selector:
    matchLabels:
      app.kubernetes.io/name: perun
      app.kubernetes.io/instance: perun
      app.kubernetes.io/component: coordinator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: perun
        app.kubernetes.io/instance: perun
        app.kubernetes.io/component: coordinator
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9100", prometheus.io/scheme: http }
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: perun
              app.kubernetes.io/instance: perun
              app.kubernetes.io/component: coordinator
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: perun
              app.kubernetes.io/instance: perun
              app.kubernetes.io/component: coordinator
      containers:
        - name: perun
          image: perun:local
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 100m
              memory: 64Mi
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: HTTP }
            failureThreshold: 3
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: HTTP }
            failureThreshold: 3
            periodSeconds: 2
            timeoutSeconds: 2
          # Readiness needs a quorum, and a restart cannot provide one, so this probe checks only the process.
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: HTTP }
            failureThreshold: 300
            periodSeconds: 2
            timeoutSeconds: 5
          args:
            - coordinator
            - --bind=0.0.0.0
            - --advertise-address=http://$(NAME).perun-coordinator:9100
            - --join=http://perun:9100
            - --data-dir=/data/coordinator
            - --api-keys=/secret/api-keys.json
            - --cluster-secret-file=/secret/cluster-secret
            - "--state-wait=120"
          env:
            - name: PERUN_RAFT_PEERS
              value: http://perun-coordinator-1.perun-coordinator:9100
            - name: NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: PERUN_RAFT_NODE_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
          ports:
            - { name: http, containerPort: 9100 }
            - { name: raft, containerPort: 9101 }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
      volumes:
        - name: secret
          secret:
            secretName: perun
            defaultMode: 0440
            items:
              - { key: api-keys.json, path: api-keys.json }
              - { key: cluster-secret, path: cluster-secret }
  # Keep the volumes, because they may have the only copy of the state.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Retain, whenDeleted: Retain }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
---
# Source: perun/templates/workers.yaml
# A restarted worker keeps its id and volume, so it can restore pipeline state. No preStop hook is needed, because a
# worker hands over its pipelines on SIGTERM.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: perun-worker
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
spec:
  serviceName: perun-worker
  replicas: 1
  minReadySeconds: 10  # A worker that fails soon after its start stops the rollout.
  podManagementPolicy: Parallel  # After an outage, start all workers together so that all journals are available.
  selector:
    matchLabels:
      app.kubernetes.io/name: perun
      app.kubernetes.io/instance: perun
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: perun
        app.kubernetes.io/instance: perun
        app.kubernetes.io/component: worker
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9090", prometheus.io/scheme: http }
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: perun
              app.kubernetes.io/instance: perun
              app.kubernetes.io/component: worker
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: perun
              app.kubernetes.io/instance: perun
              app.kubernetes.io/component: worker
      terminationGracePeriodSeconds: 60
      containers:
        - name: perun
          image: perun:local
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
              memory: 128Mi
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: HTTP }
            failureThreshold: 3
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: HTTP }
            failureThreshold: 3
            periodSeconds: 2
            timeoutSeconds: 2
          # A rollout stops the next worker only after this probe has found the standbys of all pipelines in sync.
          startupProbe:
            exec:
              command:
                - curl
                - -fsSk
                - --fail-early
                - http://127.0.0.1:9000/readyz
                - http://perun:9100/readyz?standbys=true
            failureThreshold: 1000000
            initialDelaySeconds: 10
            periodSeconds: 2
            timeoutSeconds: 5
          args:
            - worker
            - --bind=0.0.0.0
            - --coordinator=http://perun:9100
            - --worker-id=$(NAME)
            - --label=zone=$(ZONE)
            - --workdir=/data
            - --state-dir=/data/state
            - --secrets-dir=/secret
            - --metrics
          env:
            - name: NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "spec.nodeName" } }
            - name: PERUN_API_KEY
              valueFrom: { secretKeyRef: { name: perun, key: worker-key } }
          ports:
            - { name: http, containerPort: 9000 }
            - { name: metrics, containerPort: 9090 }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
      volumes:
        - name: secret  # Secrets that connectors refer to, as in "password": "file:plant-password".
          secret: { secretName: perun-connectors, optional: true, defaultMode: 0440 }
  # Keep the volumes, because they may have the only copy of the state.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Retain, whenDeleted: Retain }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
