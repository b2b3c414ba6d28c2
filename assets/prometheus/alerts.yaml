# Alerting rules for a Prometheus job named "pooldeck". See docs/guides/monitoring.md.
groups:
  - name: pooldeck
    rules:
      - alert: PooldeckNoActiveCaptain
        expr: absent(pooldeck_captain_active == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No captain is active, so pools are not healed, scaled or backed up.
          description: Check the captains, their store and the scrape token.

      - alert: PooldeckCaptainDown
        expr: up{job="pooldeck"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The captain {{ $labels.instance }} cannot be scraped.
          description: Check its service, its certificate and the scrape token.

      # pooldeck's own rules decide what is wrong with a pool, a server or a run.
      - alert: PooldeckAlert
        expr: max without (instance) (pooldeck_alert{acknowledged="false"})
        for: 2m
        annotations:
          summary: "{{ $labels.subject }}: {{ $labels.kind }}"
          description: Run `pooldeck alert list` for the cause and the next action.

      - alert: PooldeckNoSpares
        expr: max(pooldeck_spare_servers) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: No spare server is left for healing or growth.
          description: Enable more servers, or return quarantined ones.

      - alert: PooldeckTokenExpiring
        expr: 0 < max by (token) (pooldeck_token_expiry_timestamp_seconds) - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: The API token {{ $labels.token }} expires within a week.
          description: Create a new one with `pooldeck token create`, then revoke this one.
