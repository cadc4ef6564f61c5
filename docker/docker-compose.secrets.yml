# Adds API keys to docker-compose.yml. The keys are read from files, which keeps them out of environment variables
# and process lists.
#   printf '{"keys":[{"key":"%s","role":"admin","name":"me"},{"key":"%s","role":"worker","workers":"worker-*"}]}' "$KEY" "$WORKER_KEY" >api-keys.json
#   printf '{"api-key":"%s"}' "$WORKER_KEY" >worker.json
#   API_KEYS_FILE=$PWD/api-keys.json WORKER_CONFIG_FILE=$PWD/worker.json \
#       docker compose -f docker/docker-compose.yml -f docker/docker-compose.secrets.yml up --build --wait
# The files must be readable by user 10001.
x-coordinator: &coordinator
  secrets: [ api-keys ]
  environment: { PERUN_API_KEYS: /run/secrets/api-keys }
x-worker: &worker
  secrets: [ worker-config ]
  entrypoint: [ perun, -c, /run/secrets/worker-config ]

services:
  coordinator-1: *coordinator
  coordinator-2: *coordinator
  coordinator-3: *coordinator
  worker-1: *worker
  worker-2: *worker
  worker-3: *worker
  worker-4: *worker

secrets:
  api-keys: { file: "${API_KEYS_FILE:?set this to the path of the API key file}" }
  worker-config: { file: "${WORKER_CONFIG_FILE:?set this to the path of a config file with the worker key}" }
