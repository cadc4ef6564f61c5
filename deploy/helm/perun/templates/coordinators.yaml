{{- $name := printf "%s-coordinator" .Release.Name }}
{{- $scheme := include "perun.scheme" (list . "coordinator") }}
{{- $peers := list }}
{{- /* The first three coordinators create the cluster. Listing more would change the pod template when they are added. */}}
{{- range $n := untilStep 1 (min 3 .Values.coordinators.replicas | add1 | int) 1 }}
{{- $peers = append $peers (printf "%s://%s-%d.%s:9100" $scheme $name $n $name) }}
{{- end -}}
# Routes API and dashboard requests to any ready coordinator.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
spec:
  selector:
    {{- include "perun.selector" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
  ports:
    - { name: http, port: 9100, targetPort: http, appProtocol: {{ $scheme }} }
---
# Headless service that lets coordinators resolve each other's names before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "perun.selector" . | nindent 4 }}
    app.kubernetes.io/component: coordinator
  ports:
    - { name: http, port: 9100, targetPort: http }
    - { name: raft, port: 9101, targetPort: raft }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.coordinators.replicas }}
  podManagementPolicy: Parallel  # Start all pods together, because a coordinator needs its peers to become ready.
  ordinals: { start: 1 }  # The pod ordinal is the Raft node id.
  selector:
    matchLabels:
      {{- include "perun.selector" . | nindent 6 }}
      app.kubernetes.io/component: coordinator
  template:
    metadata:
      labels:
        {{- include "perun.selector" . | nindent 8 }}
        app.kubernetes.io/component: coordinator
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9100", prometheus.io/scheme: {{ $scheme }} }
    spec:
      {{- include "perun.pod" (list . .Values.coordinators "coordinator") | nindent 6 }}
      containers:
        - name: perun
          {{- include "perun.container" (list . .Values.coordinators $scheme 9100) | nindent 10 }}
          # Readiness needs a quorum, and a restart cannot provide one, so this probe checks only the process.
          startupProbe:
            {{- include "perun.probe" (list . "/livez" (upper $scheme) 9100) | nindent 12 }}
            {{- $timings := "{periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}" }}
            {{- include "perun.timings" (list .Values.coordinators "startup" $timings) | trim | nindent 12 }}
          args:
            - coordinator
            - --bind=0.0.0.0
            - --advertise-address={{ $scheme }}://$(NAME).{{ $name }}:9100
            - --join={{ $scheme }}://{{ .Release.Name }}:9100
            - --data-dir=/data/coordinator
            - --api-keys=/secret/api-keys.json
            - --cluster-secret-file=/secret/cluster-secret
            {{- if .Values.coordinators.watchPods }}
            - --kubernetes-account=/var/run/secrets/kubernetes.io/serviceaccount
            {{- end }}
            {{- if eq $scheme "https" }}
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            {{- end }}
            {{- if eq .Values.tls.clientAuth "required" }}
            - --tls-ca-cert=/tls/ca.crt
            - --tls-client-auth=required
            {{- end }}
            {{- with .Values.coordinators.settings }}
            {{- include "perun.settings" . | trim | nindent 12 }}
            {{- end }}
            {{- if and (eq .Values.workers.kind "Deployment") (not (hasKey .Values.coordinators.settings "worker-remove-after")) }}
            - --worker-remove-after=600  # Deployment pods never reuse a worker id, so delete lost workers.
            {{- end }}
          env:
            - name: PERUN_RAFT_PEERS
              value: {{ join "," $peers }}
            - name: NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: PERUN_RAFT_NODE_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            {{- if .Values.tls.secretName }}
            # Trust the CA for outgoing connections. This does not change whether clients need a certificate.
            - { name: SSL_CERT_FILE, value: /tls/ca.crt }
            {{- end }}
          ports:
            - { name: http, containerPort: 9100 }
            - { name: raft, containerPort: 9101 }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
            {{- include "perun.mounts" (list . .Values.coordinators) }}
      volumes:
        {{- include "perun.volumes" (list . .Values.coordinators) }}
        - name: secret
          secret:
            secretName: {{ include "perun.secret" . }}
            defaultMode: 0440
            items:
              - { key: api-keys.json, path: api-keys.json }
              - { key: cluster-secret, path: cluster-secret }
  {{- include "perun.disk" .Values.coordinators | nindent 2 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "perun.selector" . | nindent 6 }}
      app.kubernetes.io/component: coordinator
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "perun.selector" . | nindent 6 }}
      app.kubernetes.io/component: coordinator
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: http }]
      {{- with .Values.clients }}
      from:
        - podSelector:
            matchLabels:
              {{- include "perun.selector" $ | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{ port: raft }]
      from:
        - podSelector:
            matchLabels:
              {{- include "perun.selector" . | nindent 14 }}
              app.kubernetes.io/component: coordinator
