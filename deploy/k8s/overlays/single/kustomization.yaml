# One coordinator and one worker. Their data survives restarts, but there is no failover.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
