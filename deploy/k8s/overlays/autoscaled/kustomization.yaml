# Like the `ha` overlay, but an autoscaler runs two to six workers. Requires metrics-server.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../ha, autoscaler.yaml]
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: { name: perun-worker }
      spec: { replicas: null }  # The autoscaler sets the replica count.
