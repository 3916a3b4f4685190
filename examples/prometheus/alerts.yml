# Alert rules for a check that runs every five minutes, as in chsim.cron. Each alert has the label severity: error,
# warning or unknown. `for: 9m` waits for a second check, so that the restart of a server pages nobody.
groups:
  - name: chsim
    rules:
      # One alert for each root cause. To watch a table, select it by its label and leave out explained_by.
      - alert: ChsimFinding
        expr: chsim_check_findings{severity!="info", explained_by=""} > 0
        for: 9m
        annotations:
          summary: "{{ $labels.kind }} in {{ or $labels.table $labels.source }}. Run chsim check for the remedy."

      - alert: ChsimCheckFailed
        expr: chsim_check_completed == 0
        for: 9m
        labels:
          severity: error
        annotations:
          summary: "chsim check fails on {{ $labels.instance }}. The error is in chsim.log."

      # Problems that take turns never last long enough for the two rules above.
      - alert: ChsimNoAllClear
        expr: chsim_check_exit_code != 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "chsim check has not exited with 0 for 30 minutes. Its last exit code is {{ $value }}."

      # node_exporter keeps serving the last result after cron has stopped.
      - alert: ChsimCheckStale
        expr: time() - chsim_check_timestamp_seconds > 15 * 60
        labels:
          severity: error
        annotations:
          summary: "chsim check has not run on {{ $labels.instance }} for 15 minutes. Check cron and the disk."

      # The file is gone, or empty because the check was killed, or node_exporter is down. The second half notices
      # that for one of several checks, for a day.
      - alert: ChsimCheckMissing
        expr: >
          absent(chsim_check_timestamp_seconds)
          or (max_over_time(chsim_check_timestamp_seconds{source!=""}[1d]) unless chsim_check_timestamp_seconds)
        for: 9m
        labels:
          severity: error
        annotations:
          summary: "There is no result of chsim check. Check chsim.log, chsim.prom and node_exporter."
