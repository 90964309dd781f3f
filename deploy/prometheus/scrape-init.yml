# Part of prometheus.yml, as `patronictl dsn --prometheus` prints it. Members that join later are found too.
scrape_configs:
  - job_name: patroni
    tls_config: {ca_file: "/etc/prometheus/patroni-ca.crt"}
    http_sd_configs:
      - {url: "https://10.0.0.1:8008/targets", tls_config: {ca_file: "/etc/prometheus/patroni-ca.crt"}}
      - {url: "https://10.0.0.2:8008/targets", tls_config: {ca_file: "/etc/prometheus/patroni-ca.crt"}}
      - {url: "https://10.0.0.3:8008/targets", tls_config: {ca_file: "/etc/prometheus/patroni-ca.crt"}}
    relabel_configs:
      - {source_labels: [__meta_patroni_role], regex: reporting, target_label: member_role, replacement: reporting}
rule_files:
  - patroni.rules.yml
