apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: perun-worker
  labels:
    app.kubernetes.io/name: perun
    app.kubernetes.io/instance: perun
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: perun-worker }
  minReplicas: 2
  maxReplicas: 6
  metrics:
    - type: Resource
      resource: { name: cpu, target: { type: Utilization, averageUtilization: 70 } }
  behavior:
    scaleDown:
      # Remove one pod at a time, so that a primary and its standby never stop together.
      policies: [{ type: Pods, value: 1, periodSeconds: 60 }]
