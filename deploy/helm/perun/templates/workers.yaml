{{- $name := printf "%s-worker" .Release.Name -}}
{{- $hasDisk := eq .Values.workers.kind "StatefulSet" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
spec:
  clusterIP: None
  selector:
    {{- include "perun.selector" . | nindent 4 }}
    app.kubernetes.io/component: worker
  ports:
    - { name: metrics, port: 9090, targetPort: metrics }
---
{{- if $hasDisk }}
# A worker that comes back has its name and its disk again, and with them what its pipelines remember. SIGTERM hands pipelines over: no preStop.
{{- else }}
# No worker comes back: what its pipelines remember is with their standbys. SIGTERM hands pipelines over: no preStop.
{{- end }}
apiVersion: apps/v1
kind: {{ .Values.workers.kind }}
metadata:
  name: {{ $name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
spec:
  {{- if $hasDisk }}
  serviceName: {{ $name }}
  {{- end }}
  {{- if le (int .Values.workers.maxReplicas) (int .Values.workers.replicas) }}
  replicas: {{ .Values.workers.replicas }}
  {{- end }}
  {{- if $hasDisk }}
  podManagementPolicy: Parallel         # after an outage all of them bring back what they have, not one after the other
  {{- else }}
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }          # who takes over is there first
  minReadySeconds: 30                   # as long as a pod may take to stop: never a pipeline and its standby
  {{- end }}
  selector:
    matchLabels:
      {{- include "perun.selector" . | nindent 6 }}
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels:
        {{- include "perun.selector" . | nindent 8 }}
        app.kubernetes.io/component: worker
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9090" }
    spec:
      {{- include "perun.pod" (list . .Values.workers "worker") | nindent 6 }}
      containers:
        - name: perun
          {{- include "perun.container" (list . .Values.workers) | nindent 10 }}
          args:
            - server
            - --bind=0.0.0.0
            - --coordinator=http://{{ .Release.Name }}:9100
            - --worker-id=$(NAME)
            - --label=zone=$(ZONE)
            - --workdir=/data
            {{- if $hasDisk }}
            - --state-dir=/data/state
            {{- end }}
            - --secrets-dir=/secret
            - --metrics
            {{- with .Values.workers.settings }}
            {{- include "perun.settings" . | trim | nindent 12 }}
            {{- end }}
          env:
            - name: NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: {{ .Values.workers.zone | quote }} } }
            - name: PERUN_API_KEY
              valueFrom: { secretKeyRef: { name: {{ include "perun.secret" . }}, key: worker-key } }
          ports:
            - { name: http, containerPort: 9000 }
            - { name: metrics, containerPort: 9090 }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
      volumes:
        - name: secret          # what connectors name: "password": "file:plant-password"
          secret: { secretName: {{ .Release.Name }}-connectors, optional: true }
  {{- if $hasDisk }}
  {{- include "perun.disk" .Values.workers | nindent 2 }}
  {{- else }}
        - { name: data, emptyDir: {} }
  {{- end }}
---
# One at a time: never a pipeline and its standby.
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
      app.kubernetes.io/component: worker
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
      app.kubernetes.io/component: worker
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: metrics }]
    - ports: [{ port: http }]
      from:
        - podSelector:
            matchLabels:
              {{- include "perun.selector" . | nindent 14 }}
