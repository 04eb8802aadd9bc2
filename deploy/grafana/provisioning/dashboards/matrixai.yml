apiVersion: 1
providers:
  - name: MatrixAI
    folder: MatrixAI
    type: file
    options: {path: /etc/grafana/dashboards}
