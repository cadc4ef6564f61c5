# A broker and `perun run` with a folder of rules. The state is in a volume, so the folder can be replaced.
#   SITE_FOLDER=$PWD/site SITE_API_KEY=$(openssl rand -hex 16) docker compose -f docker/docker-compose.site.yml up --build --wait
# API: http://localhost:9100    MQTT: localhost:1883, or mosquitto:1883 in a connector
# The folder must be readable by user 10001.
x-hardened: &hardened
  read_only: true
  cap_drop: [ ALL ]
  security_opt: [ "no-new-privileges:true" ]
  restart: unless-stopped
  logging:
    driver: json-file
    options: { max-size: 10m, max-file: "3" }

services:
  mosquitto:
    <<: *hardened
    image: perun-mosquitto:${PERUN_IMAGE_TAG:-local}
    build: { context: .., dockerfile: docker/Dockerfile, target: broker, args: [ "BASE_IMAGE=${BASE_IMAGE:-debian:bookworm-slim}" ] }
    ports: [ "127.0.0.1:${MQTT_PORT:-1883}:1883" ]
    volumes: [ "mosquitto-data:/var/lib/mosquitto" ]
  site:
    <<: *hardened
    image: perun:${PERUN_IMAGE_TAG:-local}
    build: { context: .., dockerfile: docker/Dockerfile, target: runtime, args: [ "BASE_IMAGE=${BASE_IMAGE:-debian:bookworm-slim}" ] }
    tmpfs: [ "/tmp" ]
    # A published port cannot reach the container's loopback address, and any other address requires a key.
    command: [ run, /site, --watch, --bind, 0.0.0.0, --state-dir, /data/state ]
    environment:
      PERUN_API_KEY: "${SITE_API_KEY:?set this to an admin key for the API and the dashboard}"
      # The URLs of a chat webhook and of a heartbeat service (docs/operations/monitoring.md). Empty means off.
      PERUN_NOTIFY: "${SITE_NOTIFY:-}"
      PERUN_HEARTBEAT: "${SITE_HEARTBEAT:-}"
    ports: [ "127.0.0.1:${COORDINATOR_1_PORT:-9100}:9100" ]
    volumes: [ "${SITE_FOLDER:?set this to the absolute path of the folder with the rules}:/site:ro", "site-data:/data" ]
    depends_on: [ mosquitto ]
    stop_grace_period: 60s

volumes:
  mosquitto-data: {}
  site-data: {}
