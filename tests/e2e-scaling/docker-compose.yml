# Cluster for the e2e-scaling suite, with two independent coordinators, three workers and a broker.
# With TOPOLOGY=raft3, run.sh sets flags that form one Raft cluster of three coordinators instead.
# There is no restart policy, so killed containers stay down. tests/harness/e2e.sh reads the next line.
# started: mosquitto coordinator-1 coordinator-2 worker-1 worker-2 worker-3
x-hardened: &hardened
  image: perun:${PERUN_IMAGE_TAG:-local}
  read_only: true
  cap_drop: [ ALL ]
  security_opt: [ "no-new-privileges:true" ]
  restart: "no"
  stop_grace_period: 10s
  # The driver polls for readiness. Health checks in all containers would use a third of a CPU.
  healthcheck: { disable: true }
  environment: { PERUN_PING_MISSES: "50" }  # Tolerate short stalls on a busy machine.
x-coordinator: &coordinator
  <<: *hardened
  tmpfs: [ "/tmp" ]
x-worker: &worker
  <<: *hardened
  tmpfs: [ "/tmp", "/data" ]
  depends_on: [ mosquitto, coordinator-1, coordinator-2 ]

services:
  mosquitto:
    image: perun-mosquitto:${PERUN_IMAGE_TAG:-local}
    read_only: true
    cap_drop: [ ALL ]
    security_opt: [ "no-new-privileges:true" ]
    volumes: [ "mosquitto-data:/var/lib/mosquitto" ]
    healthcheck: { disable: true }
  coordinator-1:
    <<: *coordinator
    command: "coordinator --bind 0.0.0.0 --data-dir /data ${COORDINATOR_1_FLAGS:---advertise-address http://coordinator-1:9100}"
    volumes: [ "coordinator-1-data:/data" ]
  coordinator-2:
    <<: *coordinator
    command: "coordinator --bind 0.0.0.0 --data-dir /data ${COORDINATOR_2_FLAGS:---advertise-address http://coordinator-2:9100}"
    volumes: [ "coordinator-2-data:/data" ]
  coordinator-3:
    <<: *coordinator
    command: "coordinator --bind 0.0.0.0 --data-dir /data ${COORDINATOR_3_FLAGS:---advertise-address http://coordinator-3:9100}"
    volumes: [ "coordinator-3-data:/data" ]
  worker-1:
    <<: *worker
    command: [ server, --bind, 0.0.0.0, --worker-id, worker-1, --workdir, /data, --coordinator, "http://coordinator-1:9100" ]
  worker-2:
    <<: *worker
    command: [ server, --bind, 0.0.0.0, --worker-id, worker-2, --workdir, /data, --coordinator, "http://coordinator-1:9100" ]
  worker-3:
    <<: *worker
    command: [ server, --bind, 0.0.0.0, --worker-id, worker-3, --workdir, /data, --coordinator, "http://coordinator-2:9100" ]

volumes:
  mosquitto-data: {}
  coordinator-1-data: {}
  coordinator-2-data: {}
  coordinator-3-data: {}
