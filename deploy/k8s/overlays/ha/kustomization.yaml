# Three coordinators and two workers. This setup tolerates the failure of any one node.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: { name: perun-coordinator }
      spec:
        replicas: 3
        template:
          spec:
            containers:
              - name: perun
                env:
                  - name: PERUN_RAFT_PEERS
                    value: http://perun-coordinator-1.perun-coordinator:9100,http://perun-coordinator-2.perun-coordinator:9100,http://perun-coordinator-3.perun-coordinator:9100
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: { name: perun-worker }
      spec: { replicas: 2 }
