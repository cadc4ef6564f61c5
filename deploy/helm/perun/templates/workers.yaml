{{- $name := printf "%s-worker" .Release.Name -}}
{{- $scheme := include "perun.scheme" (list . "worker") }}
{{- $hasDisk := eq .Values.workers.kind "StatefulSet" -}}
{{- if and (eq $scheme "https") (not $hasDisk) }}
{{- fail "the pods of a Deployment have no DNS names for a certificate; use a StatefulSet, or set tls.workers=false" }}
{{- end }}
{{- if and (eq .Values.tls.clientAuth "required") (ne $scheme "https") }}
{{- fail "tls.clientAuth=required needs tls.secretName and tls.workers=true" }}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
    app.kubernetes.io/component: worker
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # A worker that is shutting down must stay reachable until it has handed over its state.
  selector:
    {{- include "perun.selector" . | nindent 4 }}
    app.kubernetes.io/component: worker
  ports:
    - { name: metrics, port: 9090, targetPort: metrics }
---
{{- if $hasDisk }}
# A restarted worker keeps its id and volume, so it can restore pipeline state. No preStop hook is needed, because a
# worker hands over its pipelines on SIGTERM.
{{- else }}
# These workers have no persistent volume, so only standbys protect pipeline state. No preStop hook is needed, because a
# worker hands over its pipelines on SIGTERM.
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
  {{- if not .Values.workers.autoscaling.enabled }}
  replicas: {{ .Values.workers.replicas }}
  {{- else }}
  {{- /* Keep the current number of workers. Removing the field from an existing object would reset it to 1. */}}
  {{- with lookup "apps/v1" .Values.workers.kind .Release.Namespace $name }}
  replicas: {{ max .spec.replicas $.Values.workers.autoscaling.minReplicas }}
  {{- end }}
  {{- end }}
  minReadySeconds: 10  # A worker that fails soon after its start stops the rollout.
  {{- if $hasDisk }}
  podManagementPolicy: Parallel  # After an outage, start all workers together so that all journals are available.
  {{- else }}
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }  # Start the replacement before stopping a worker.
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
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9090", prometheus.io/scheme: {{ $scheme }} }
    spec:
      {{- include "perun.pod" (list . .Values.workers "worker") | nindent 6 }}
      terminationGracePeriodSeconds: 60
      containers:
        - name: perun
          {{- include "perun.container" (list . .Values.workers $scheme 9000) | nindent 10 }}
          # A rollout stops the next worker only after this probe has found the standbys of all pipelines in sync.
          startupProbe:
            exec:
              command:
                - curl
                - -fsSk
                - --fail-early
                {{- if eq .Values.tls.clientAuth "required" }}
                - --cert
                - /tls/tls.crt
                - --key
                - /tls/tls.key
                {{- end }}
                - {{ $scheme }}://127.0.0.1:9000/readyz
                - {{ include "perun.scheme" (list . "coordinator") }}://{{ .Release.Name }}:9100/readyz?standbys=true
            {{- /* The delay covers the 9 s that the previous pod of a Deployment can take to stop. */}}
            {{- $timings := "{initialDelaySeconds: 10, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 1000000}" }}
            {{- include "perun.timings" (list .Values.workers "startup" $timings) | trim | nindent 12 }}
          args:
            - worker
            - --bind=0.0.0.0
            - --coordinator={{ include "perun.scheme" (list . "coordinator") }}://{{ .Release.Name }}:9100
            - --worker-id=$(NAME)
            - --label=zone=$(ZONE)
            - --workdir=/data
            {{- if $hasDisk }}
            - --state-dir=/data/state
            {{- else }}
            - --state-dir=off
            {{- end }}
            - --secrets-dir=/secret
            - --metrics
            {{- if eq $scheme "https" }}
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            - --advertise-address=https://$(NAME).{{ include "perun.workerDomain" . }}:9000
            {{- end }}
            {{- if .Values.tls.secretName }}
            - --tls-ca-cert=/tls/ca.crt
            - --tls-client-auth={{ .Values.tls.clientAuth }}
            {{- end }}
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
            {{- include "perun.mounts" (list . .Values.workers) }}
      volumes:
        {{- include "perun.volumes" (list . .Values.workers) }}
        - name: secret  # Secrets that connectors refer to, as in "password": "file:plant-password".
          secret: { secretName: {{ .Release.Name }}-connectors, optional: true, defaultMode: 0440 }
  {{- if $hasDisk }}
  {{- include "perun.disk" .Values.workers | nindent 2 }}
  {{- else }}
        - { name: data, emptyDir: {} }
  {{- end }}
---
# Evict one worker at a time, so that a primary and its standby never stop together.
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
