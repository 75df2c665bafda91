services:
  app:
    image: busybox:latest
    deploy:
      replicas: 2
      update_config:
        monitor: 1s
  migrate:
    image: busybox:latest
    command: "true"
    deploy:
      mode: replicated-job
      restart_policy:
        condition: on-failure
