# Coordinator configuration. Each key is a flag from `perun coordinator --help` without the leading dashes.
# To apply changes, run: systemctl restart perun-coordinator

# Listen address for workers, API clients and the dashboard (http://HOST:9100/ui). To accept remote connections, bind to
# 0.0.0.0 and configure API keys.
bind: 127.0.0.1
port: 9100
data-dir: /var/lib/perun/coordinator

# Seconds that a pipeline waits for the worker with the only copy of its state. Allow enough time for a reboot.
state-wait: 120

# To tolerate a failure, run three coordinators with the same raft-peers list. Set raft-node-id to this
# coordinator's position in the list.
# raft-peers: [http://10.0.0.1:9100, http://10.0.0.2:9100, http://10.0.0.3:9100]
# raft-node-id: 1
# cluster-secret-file: /etc/perun/cluster-secret

# File with API keys and their roles. Without keys, every client has admin rights.
# api-keys: /etc/perun/keys.json
