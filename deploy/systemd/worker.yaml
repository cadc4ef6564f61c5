# perun server, a worker. Each line is a flag without its dashes: `perun server --help` has all of them.
# systemctl restart perun-worker

coordinator: [http://127.0.0.1:9100]     # one or more of them
bind: 127.0.0.1                          # others than this machine: 0.0.0.0
port: 9000
# worker-id: press-line-1                # default: generated at the first start and stored in state-dir
workdir: /var/lib/perun/worker

# The state of windows, joins and sequences is stored here and survives restarts.
state-dir: /var/lib/perun/worker/state
