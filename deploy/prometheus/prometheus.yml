# Scrapes the six nodes of `nuthatch dev`: prometheus --config.file=deploy/prometheus/prometheus.yml
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: nuthatch
    # If the nodes have a password: ACL SETUSER prometheus on >PASSWORD +info
    # basic_auth: {username: prometheus, password_file: /etc/prometheus/nuthatch-password}
    static_configs:
      - targets: [127.0.0.1:8001, 127.0.0.1:8002, 127.0.0.1:8003, 127.0.0.1:8004, 127.0.0.1:8005, 127.0.0.1:8006]
