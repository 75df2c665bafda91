services:
  db:
    image: shop/postgres:1
    user: postgres
    # The log is in the volume, so that one file covers all tasks.
    command:
      - dash
      - -c
      - >-
        test -s "$$PGDATA/PG_VERSION" ||
        { initdb --no-sync --auth=trust --locale=C && echo 'host all all all trust' >>"$$PGDATA/pg_hba.conf"; } &&
        exec postgres -c listen_addresses='*' -c unix_socket_directories=/tmp 2>>"$$PGDATA/../server.log"
    environment:
      PGDATA: /var/lib/postgresql/data/db
      PGHOST: 127.0.0.1
    volumes: ["data:/var/lib/postgresql/data"]
    stop_signal: SIGINT
    stop_grace_period: 1m
    healthcheck:
      test: [CMD, pg_isready, --timeout=50]
      interval: 15s
      timeout: 1m
      start_period: 10m
    deploy:
      placement:
        constraints: [node.hostname==n2]
  web:
    image: rswarm/demo
    x-http: [shop.example.com]
    depends_on:
      db: {condition: service_healthy}
    deploy:
      replicas: 3
  probe:
    image: shop/busybox:1
    command: [/busybox, sleep, "1000000"]
    stop_signal: SIGKILL
    deploy:
      mode: global
volumes:
  data: {}
