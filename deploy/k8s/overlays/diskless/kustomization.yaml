# Like the `ha` overlay, but workers run as a Deployment without volumes. Only standbys protect pipeline state.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../ha]
patches:
  - target: { kind: StatefulSet, name: perun-worker }
    options: { allowKindChange: true }
    patch: |
      - { op: replace, path: /kind, value: Deployment }
      - { op: remove, path: /spec/serviceName }
      - { op: remove, path: /spec/podManagementPolicy }
      - { op: remove, path: /spec/volumeClaimTemplates }
      - { op: remove, path: /spec/persistentVolumeClaimRetentionPolicy }
      - { op: add, path: /spec/strategy, value: { rollingUpdate: { maxSurge: 1, maxUnavailable: 0 } } }
      - { op: add, path: /spec/template/spec/volumes/-, value: { name: data, emptyDir: {} } }
      - { op: test, path: /spec/template/spec/containers/0/args/6, value: --state-dir=/data/state }
      - { op: replace, path: /spec/template/spec/containers/0/args/6, value: --state-dir=off }
  - target: { kind: StatefulSet, name: perun-coordinator }
    patch: |
      - { op: add, path: /spec/template/spec/containers/0/args/-, value: --worker-remove-after=600 }
