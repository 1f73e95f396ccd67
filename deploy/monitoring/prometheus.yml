# Scrapes every node of a cluster, and loads the alert rules. docs/how-to/monitor.md explains the setup.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # Use one job for each cluster. The alert for failed scrapes expects its name to begin with "storectl".
  - job_name: storectl
    # With TLS on the nodes, add `scheme: https`, and `tls_config` if the certificate is from a private CA.
    authorization:
      credentials_file: storectl.token
    static_configs:
      - targets: ["10.0.0.1:9001", "10.0.0.2:9001", "10.0.0.3:9001"]
