# Three nodes with TLS and logins, on one machine; see docs/operating/containers.md.
#
#   docker compose run --rm format  # once
#   docker compose up --detach

x-node: &node
  image: dkc
  pull_policy: never
  # A member refuses an empty volume. The nodes share the machine's memory.
  command: ["--member", "--memory-max", "1GiB"]
  restart: unless-stopped
  stop_grace_period: 1m
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  dkc1:
    <<: *node
    volumes: ["dkc1:/var/lib/dkc"]
  dkc2:
    <<: *node
    volumes: ["dkc2:/var/lib/dkc"]
  dkc3:
    <<: *node
    volumes: ["dkc3:/var/lib/dkc"]

  # `up` never runs this: a node that has lost its volume has forgotten its votes, and must be replaced.
  format:
    image: dkc
    pull_policy: never
    profiles: [format]
    network_mode: none
    # New volumes belong to root.
    user: root
    volumes: ["dkc1:/nodes/1", "dkc2:/nodes/2", "dkc3:/nodes/3"]
    # The cluster file has the secret, and ends with this container.
    tmpfs: [/tmp]
    working_dir: /tmp
    entrypoint:
      - sh
      - -ec
      - |
        if [ -n "$$(find /nodes -type f -print -quit)" ]; then
          echo "a volume has data, so nothing was formatted; 'docker compose down --volumes' deletes all counts" >&2
          exit 1
        fi
        dkc-server new-cluster --nodes dkc1:7400,dkc2:7400,dkc3:7400 >/dev/null
        for node in 1 2 3; do
          dkc-server format --node $$node --data-dir /nodes/$$node
          chown -R dkc:dkc /nodes/$$node
        done

volumes:
  dkc1:
  dkc2:
  dkc3:
