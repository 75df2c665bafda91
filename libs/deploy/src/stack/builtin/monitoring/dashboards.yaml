apiVersion: 1
providers:
  - name: rswarm
    type: file
    options: {path: /etc/grafana/dashboards}
