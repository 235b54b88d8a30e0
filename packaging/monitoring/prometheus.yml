# An example: scrapes three nodes that serve `http` on port 7481. docs/guide/operate/monitoring.md says how
# to create the key. Use one job for each cluster; the alerts expect its name to start with `dfs`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: dfs
    authorization:
      # One line: ACCESS_KEY:SECRET_KEY
      credentials_file: dfs.key
    static_configs:
      - targets: ["10.0.0.1:7481", "10.0.0.2:7481", "10.0.0.3:7481"]
