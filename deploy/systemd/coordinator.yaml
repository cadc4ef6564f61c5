# perun coordinator. Each line is a flag without its dashes: `perun coordinator --help` has all of them.
# systemctl restart perun-coordinator

# Where workers, operators and the dashboard (http://HOST:9100/ui) find it. Others than this machine: 0.0.0.0, and an api-key.
bind: 127.0.0.1
port: 9100
data-dir: /var/lib/perun/coordinator

# Seconds that a pipeline waits for the worker with the only copy of its state. Allow enough time for a reboot.
state-wait: 60

# Three of them go on when one dies. On each the same list, and its own place in it:
# raft-peers: [http://10.0.0.1:9100, http://10.0.0.2:9100, http://10.0.0.3:9100]
# raft-node-id: 1
# cluster-secret-file: /etc/perun/cluster-secret

# Who may do what; without a key everybody may do everything:
# api-keys: /etc/perun/keys.json
