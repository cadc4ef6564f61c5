{{- $scaling := .Values.workers.autoscaling }}
{{- if $scaling.enabled }}
{{- if gt (int $scaling.minReplicas) (int $scaling.maxReplicas) }}
{{- fail "workers.autoscaling.maxReplicas must be at least workers.autoscaling.minReplicas" }}
{{- end -}}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ .Release.Name }}-worker
  labels:
    {{- include "perun.selector" . | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: {{ .Values.workers.kind }}, name: {{ .Release.Name }}-worker }
  minReplicas: {{ $scaling.minReplicas }}
  maxReplicas: {{ $scaling.maxReplicas }}
  metrics:
    - type: Resource
      resource: { name: cpu, target: { type: Utilization, averageUtilization: {{ $scaling.cpuPercent }} } }
  behavior:
    scaleDown:
      # Remove one pod at a time, so that a primary and its standby never stop together.
      policies: [{ type: Pods, value: 1, periodSeconds: 60 }]
{{- end }}
