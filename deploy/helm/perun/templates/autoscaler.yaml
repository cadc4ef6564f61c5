{{- if gt (int .Values.workers.maxReplicas) (int .Values.workers.replicas) -}}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ .Release.Name }}-worker
  labels:
    {{- include "perun.selector" . | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: {{ .Values.workers.kind }}, name: {{ .Release.Name }}-worker }
  minReplicas: {{ .Values.workers.replicas }}
  maxReplicas: {{ .Values.workers.maxReplicas }}
  metrics:
    - type: Resource
      resource: { name: cpu, target: { type: Utilization, averageUtilization: {{ .Values.workers.cpuPercent }} } }
  behavior:
    scaleDown:
      # Remove one pod at a time, so that a primary and its standby never stop together.
      policies: [{ type: Pods, value: 1, periodSeconds: 60 }]
{{- end }}
