# Helm values used to generate perun.yaml, with one coordinator and one worker. You must create the Secret yourself (see
# ../README.md).
existingSecret: perun
coordinators: { replicas: 1 }
workers: { replicas: 1 }
