# As it is, this scrapes the three nodes of `kvd dev`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # One job per cluster, or per shard.
  - job_name: kvd
    static_configs:
      # The --http-addr of every member.
      - targets: ["127.0.0.1:8379", "127.0.0.1:8380", "127.0.0.1:8381"]

    # For an address other than loopback:
    # basic_auth:
    #   username: monitor
    #   password_file: /etc/prometheus/kvd-password

    # With --http-tls:
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/kvd-ca.crt
