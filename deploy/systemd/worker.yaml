# Worker configuration. Each key is a flag from `perun worker --help` without the leading dashes.
# To apply changes, run: systemctl restart perun-worker

coordinator: [http://127.0.0.1:9100]  # One or more coordinator URLs.
bind: 127.0.0.1  # Use 0.0.0.0 to accept connections from other machines.
port: 9000
# worker-id: press-line-1                # default: generated at the first start and stored in state-dir
workdir: /var/lib/perun/worker

# The state of windows, joins and sequences is stored here and survives restarts.
state-dir: /var/lib/perun/worker/state
