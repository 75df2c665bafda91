# Prometheus and Grafana for the whole cluster. All nodes give their metrics without further settings.
name: monitoring

services:
  # It answers for its node, also where configurations look for cAdvisor (port 8080) and node_exporter (port 9100).
  exporter:
    image: rswarm/demo
    entrypoint: [/rswarm, metrics]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    networks:
      default:
        aliases: [cadvisor, node-exporter]
    deploy:
      mode: global

  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=${PROMETHEUS_RETENTION:-15d}
    # By Docker's socket, it finds other services that give metrics.
    volumes: ["prometheus:/prometheus", "/var/run/docker.sock:/var/run/docker.sock:ro"]
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
      - {source: rules, target: /etc/prometheus/rules.yml}
    # It writes its last samples to the disk.
    stop_grace_period: 1m
    # Alerts matter more than history: if its node fails, it starts elsewhere on an empty volume.
    x-on-node-loss: replace

  # It has one replica if ALERT_WEBHOOK_URL is set, and otherwise none.
  alertmanager:
    image: ${ALERTMANAGER_IMAGE:-prom/alertmanager:v0.28.1}
    command: [--config.file=/run/secrets/alertmanager, --storage.path=/alertmanager, --cluster.listen-address=]
    secrets: [alertmanager]
    deploy:
      replicas: 0${ALERT_WEBHOOK_URL:+1}

  # Everybody who reaches it may look, and nobody can log in. It keeps nothing of its own.
  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    environment:
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/cluster.json
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
    configs:
      - {source: datasource, target: /etc/grafana/provisioning/datasources/rswarm.yaml}
      - {source: dashboards, target: /etc/grafana/provisioning/dashboards/rswarm.yaml}
      - {source: cluster, target: /etc/grafana/dashboards/cluster.json}

configs:
  prometheus: {file: ./prometheus.yml}
  rules: {file: ./rules.yml}
  datasource: {file: ./datasource.yaml}
  dashboards: {file: ./dashboards.yaml}
  cluster: {file: ./cluster.json}

# A webhook's URL usually contains a credential.
secrets:
  alertmanager:
    content: |
      route: {receiver: webhook, group_by: [alertname]}
      receivers:
        - name: webhook
          webhook_configs:
            - url: "${ALERT_WEBHOOK_URL:-}"

volumes:
  prometheus:
