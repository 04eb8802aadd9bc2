# A self-bootstrapping test network on one machine: three coordinators, three workers, a gateway, Prometheus and, in a profile, Grafana. See docs/operate/containers.md.
#
# tools -> certificates -> coordinators -> found -> workers -> offers. The one-off steps are implemented in setup.sh.

x-matrixai: &matrixai
  image: ${MATRIXAI_IMAGE:-localhost/matrixai:latest}
  # A process finishes its open work before it exits, which can take more than the default of 10 s on a busy host.
  stop_grace_period: 1m
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-cluster: &cluster
  MATRIXAI_CLUSTER: coordinator-1:7600,coordinator-2:7600,coordinator-3:7600
  MATRIXAI_TLS_CA: /public/ca.pem

x-setup: &setup
  <<: *matrixai
  entrypoint: [/tools/busybox, sh, /setup.sh]
  environment: {<<: *cluster, MATRIXAI_TLS_CA: /volumes/public/ca.pem}
  volumes: &everything
    - ./setup.sh:/setup.sh:ro
    - tools:/tools
    - public:/volumes/public
    - operator:/volumes/operator
    - coordinator-1:/volumes/coordinator-1
    - coordinator-2:/volumes/coordinator-2
    - coordinator-3:/volumes/coordinator-3
    - worker-1:/volumes/worker-1
    - worker-2:/volumes/worker-2
    - worker-3:/volumes/worker-3
    - gateway:/volumes/gateway
    - metrics-key:/volumes/metrics-key
    - backups:/volumes/backups

x-coordinator: &coordinator
  <<: *matrixai
  restart: unless-stopped
  depends_on: {certificates: {condition: service_completed_successfully}}
  # A container that is reconnected to its network may get another address, so no server binds a particular one.
  command: [coordinator, --grpc, "0.0.0.0:7600", --web, "0.0.0.0:7680"]

x-coordinator-settings: &coordinator-settings
  MATRIXAI__DATA: /data/coordinator
  # This is taken from the shell, where it is set only for a coordinator that replaces a lost one.
  MATRIXAI__JOIN:
  MATRIXAI__TLS__CA: /public/ca.pem
  MATRIXAI__TLS__CERT: /data/tls/cert.pem
  MATRIXAI__TLS__KEY: /data/tls/key.pem

x-worker: &worker
  <<: *matrixai
  restart: unless-stopped
  depends_on: {found: {condition: service_completed_successfully}}
  environment:
    MATRIXAI__DATA: /data/worker
    MATRIXAI__JOIN: coordinator-1:7600,coordinator-2:7600,coordinator-3:7600
    MATRIXAI__OWNER_KEY: /data/owner.key
    MATRIXAI__TLS__CA: /public/ca.pem
    MATRIXAI__TELEMETRY__METRICS_CERT: /data/tls/cert.pem
    MATRIXAI__TELEMETRY__METRICS_KEY: /data/tls/key.pem

services:
  tools:
    image: ${MATRIXAI_BUSYBOX_IMAGE:-docker.io/library/busybox:1.36.1-musl}
    command: [sh, -ec, "cp -f /bin/busybox /tools/; /tools/busybox --install -s /tools; chown 65532:65532 /volumes/*"]
    volumes: *everything
  certificates:
    <<: *setup
    # All other services depend on this one, so the image is built once, before any of them starts.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      args: {BUILD_IMAGE: "${MATRIXAI_BUILD_IMAGE:-docker.io/library/rust:1.100-bookworm}"}
    command: [certificates]
    depends_on: {tools: {condition: service_completed_successfully}}

  coordinator-1:
    <<: *coordinator
    environment: {<<: *coordinator-settings, MATRIXAI__ADVERTISE: coordinator-1}
    volumes: ["coordinator-1:/data", "public:/public:ro"]
    ports: ["127.0.0.1:7680:7680"]
  coordinator-2:
    <<: *coordinator
    environment: {<<: *coordinator-settings, MATRIXAI__ADVERTISE: coordinator-2}
    volumes: ["coordinator-2:/data", "public:/public:ro"]
  coordinator-3:
    <<: *coordinator
    environment: {<<: *coordinator-settings, MATRIXAI__ADVERTISE: coordinator-3}
    volumes: ["coordinator-3:/data", "public:/public:ro"]
  found:
    <<: *setup
    command: [found]
    depends_on:
      coordinator-1: {condition: service_started}
      coordinator-2: {condition: service_started}
      coordinator-3: {condition: service_started}

  worker-1:
    <<: *worker
    command: [worker, --cpu-limit, "0.2", --metrics, "0.0.0.0:7690"]
    volumes: ["worker-1:/data", "public:/public:ro"]
  worker-2:
    <<: *worker
    command: [worker, --cpu-limit, "0.3", --metrics, "0.0.0.0:7690"]
    volumes: ["worker-2:/data", "public:/public:ro"]
  worker-3:
    <<: *worker
    command: [worker, --cpu-limit, "0.4", --metrics, "0.0.0.0:7690"]
    volumes: ["worker-3:/data", "public:/public:ro"]
  offers:
    <<: *setup
    command: [offers]
    depends_on:
      worker-1: {condition: service_started}
      worker-2: {condition: service_started}
      worker-3: {condition: service_started}

  # Its models and keys are managed with: docker compose exec gateway matrixai gateway --help
  gateway:
    <<: *matrixai
    restart: unless-stopped
    # A stop waits for running requests and for the last checks.
    stop_grace_period: 3m
    depends_on: {offers: {condition: service_completed_successfully}}
    command: [gateway, --listen, "0.0.0.0:7650", --tls-cert, /data/tls/cert.pem, --tls-key, /data/tls/key.pem]
    environment: {<<: *cluster, MATRIXAI_GATEWAY_DATA: /data/gateway, TMPDIR: /tmp}
    volumes: ["gateway:/data", "public:/public:ro"]
    ports: ["127.0.0.1:7650:7650"]

  # The command line with the administrator's key: docker compose run --rm cli cluster status
  cli:
    <<: *matrixai
    profiles: [cli]
    environment: *cluster
    volumes: ["operator:/data", "public:/public:ro", "./examples:/examples:ro"]
  # Backs up, restores and replaces coordinators: docker compose run --rm operate backup NAME
  operate:
    <<: *setup
    profiles: [cli]

  prometheus:
    image: ${MATRIXAI_PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v2.53.4}
    restart: unless-stopped
    depends_on: {certificates: {condition: service_completed_successfully}}
    volumes: ["./prometheus:/etc/prometheus:ro", "public:/public:ro", "metrics-key:/metrics-key:ro", "prometheus:/prometheus"]
    ports: ["127.0.0.1:9090:9090"]
  grafana:
    image: ${MATRIXAI_GRAFANA_IMAGE:-docker.io/grafana/grafana:11.6.0}
    profiles: [grafana]
    restart: unless-stopped
    # Every user of this machine gets read-only access, so there is no default password to change.
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/network.json
    volumes: ["./grafana/provisioning:/etc/grafana/provisioning:ro", "./grafana/dashboards:/etc/grafana/dashboards:ro"]
    ports: ["127.0.0.1:3000:3000"]

volumes:
  tools: {}
  # The certificate authority's certificate, which every container may read.
  public: {}
  # The private keys of the certificate authority and of the administrator.
  operator: {}
  coordinator-1: {}
  coordinator-2: {}
  coordinator-3: {}
  worker-1: {}
  worker-2: {}
  worker-3: {}
  gateway: {}
  # The API key with which Prometheus reads the gateway's metrics.
  metrics-key: {}
  prometheus: {}
  backups: {}
