global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [/etc/prometheus/rules.yml]

alerting:
  alertmanagers:
    - dns_sd_configs: [{names: [tasks.alertmanager], type: A, port: 9093, refresh_interval: 10s}]

scrape_configs:
  # Any exporter fetches these from the managers, which may be drained and have no exporter.
  - job_name: rswarm-cluster
    params: {part: [cluster]}
    static_configs: [{targets: ["exporter:9323"]}]

  - job_name: rswarm
    params: {part: [local]}
    dns_sd_configs:
      - names: [tasks.exporter]
        type: A
        port: 9323
        refresh_interval: 10s

  # Tasks on this network whose service has the label `prometheus.port`.
  - job_name: services
    dockerswarm_sd_configs:
      - host: unix:///var/run/docker.sock
        role: tasks
        refresh_interval: 10s
    relabel_configs:
      - {source_labels: [__meta_dockerswarm_network_name], regex: monitoring_default, action: keep}
      - {source_labels: [__meta_dockerswarm_task_desired_state], regex: running, action: keep}
      - {source_labels: [__meta_dockerswarm_service_label_prometheus_port], regex: '\d+', action: keep}
      - source_labels: [__address__, __meta_dockerswarm_service_label_prometheus_port]
        regex: '(.+):\d+;(\d+)'
        replacement: $1:$2
        target_label: __address__
      - source_labels: [__meta_dockerswarm_service_label_prometheus_path]
        regex: (.+)
        target_label: __metrics_path__
      - {source_labels: [__meta_dockerswarm_service_name], target_label: service}
