# The configuration for deploy/compose.yaml. For other deployments, change the targets but keep the job names, which dashboards and alerts use.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: matrixai-coordinator
    scheme: https
    tls_config: {ca_file: /public/ca.pem}
    static_configs:
      - targets: ["coordinator-1:7680", "coordinator-2:7680", "coordinator-3:7680"]
  - job_name: matrixai-worker
    scheme: https
    tls_config: {ca_file: /public/ca.pem}
    static_configs:
      - targets: ["worker-1:7690", "worker-2:7690", "worker-3:7690"]
  - job_name: matrixai-gateway
    scheme: https
    tls_config: {ca_file: /public/ca.pem}
    authorization: {credentials_file: /metrics-key/gateway.key}
    static_configs:
      - targets: ["gateway:7650"]
