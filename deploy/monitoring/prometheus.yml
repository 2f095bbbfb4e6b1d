# Scrapes a cluster without TLS. For a secured one, see prometheus-secured.yml.
#
# The alert rules and the dashboard need two labels on every target:
#   metastore_cluster  a name that is unique among the clusters that this Prometheus scrapes
#   metastore_role     replica, dispatcher, node or backup
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: metastore-staging
    static_configs:
      - targets: ["10.0.1.1:2379", "10.0.1.2:2379", "10.0.1.3:2379"]
        labels: { metastore_cluster: staging, metastore_role: replica }
      - targets: ["10.0.1.1:8081", "10.0.1.2:8081", "10.0.1.3:8081"]
        labels: { metastore_cluster: staging, metastore_role: dispatcher }
      # The node API of each JobMaster process, and of each dispatcher that runs jobs.
      - targets: ["10.0.1.1:8092", "10.0.1.2:8092", "10.0.1.3:8092"]
        labels: { metastore_cluster: staging, metastore_role: node }
      # metactl backup schedule --listen-metrics
      - targets: ["10.0.1.9:9479"]
        labels: { metastore_cluster: staging, metastore_role: backup }
