# `promtool test rules` cases for assets/prometheus/alerts.yaml.
rule_files: [../../../assets/prometheus/alerts.yaml]
tests:
  - name: a failover raises nothing, but losing both captains does
    interval: 1m
    input_series:
      - {series: 'pooldeck_captain_active{instance="a"}', values: 1x4 stale}
      - {series: 'pooldeck_captain_active{instance="b"}', values: 0x5 1x4 0x10}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="PooldeckNoActiveCaptain"}', value: 1}]

  - name: only unacknowledged alerts and unexpired tokens fire
    interval: 1m
    input_series:
      - {series: pooldeck_captain_active, values: 1x70}
      - {series: pooldeck_spare_servers, values: 0x70}
      - {series: 'up{job="pooldeck",instance="b"}', values: 0x70}
      - {series: 'pooldeck_alert{id="s1/down",severity="critical",acknowledged="false"}', values: 1x70}
      - {series: 'pooldeck_alert{id="s2/down",severity="critical",acknowledged="true"}', values: 1x70}
      - {series: 'pooldeck_token_expiry_timestamp_seconds{token="soon"}', values: 86400x70}
      - {series: 'pooldeck_token_expiry_timestamp_seconds{token="later"}', values: 8640000x70}
      - {series: 'pooldeck_token_expiry_timestamp_seconds{token="past"}', values: 60x70}
    promql_expr_test:
      - eval_time: 65m
        expr: count by (alertname, severity, id, token) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="PooldeckAlert",severity="critical",id="s1/down"}', value: 1}
          - {labels: '{alertname="PooldeckCaptainDown",severity="warning"}', value: 1}
          - {labels: '{alertname="PooldeckNoSpares",severity="warning"}', value: 1}
          - {labels: '{alertname="PooldeckTokenExpiring",severity="warning",token="soon"}', value: 1}
