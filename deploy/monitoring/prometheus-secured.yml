# Scrapes a secured cluster. prometheus.yml explains the labels.
#
# Issue a certificate, and copy secure/users/prometheus/ to /etc/prometheus/metastore/:
#   metactl cluster cert issue prometheus --role viewer
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: metastore-production
    scheme: https
    # Relative to this file. A target's host must be a name or an address in its certificate.
    tls_config:
      ca_file: metastore/ca.crt
      cert_file: metastore/tls.crt
      key_file: metastore/tls.key
    static_configs:
      - targets: ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]
        labels: { metastore_cluster: production, metastore_role: replica }
      - targets: ["10.0.0.1:8081", "10.0.0.2:8081", "10.0.0.3:8081"]
        labels: { metastore_cluster: production, metastore_role: dispatcher }
      - targets: ["10.0.0.1:8092", "10.0.0.2:8092", "10.0.0.3:8092"]
        labels: { metastore_cluster: production, metastore_role: node }

  # The port of metactl backup schedule --listen-metrics has no TLS.
  - job_name: metastore-production-backup
    static_configs:
      - targets: ["10.0.0.9:9479"]
        labels: { metastore_cluster: production, metastore_role: backup }
