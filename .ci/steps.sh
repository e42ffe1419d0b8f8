# shellcheck shell=bash
# Timed steps and background jobs for .ci/run. The first step that fails ends its job, and then the run.

began=$SECONDS
logs=$(mktemp -d)
declare -A jobs=()

step() { # name, command...
  local name=$1 start=$SECONDS status=0 line
  shift
  printf '\n=== %s: %s\n' "$name" "$*"
  "$@" || status=$?
  line=$(printf '%-28s %5ds, from %4ds' "$name" $((SECONDS - start)) $((start - began)))
  [ "$status" = 0 ] || line+=" FAILED with $status"
  echo "=== $line"
  echo "$line" >>"$logs/summary"
  [ "$status" = 0 ] || exit "$status"
}

skip() { # name, reason
  printf '\n=== %s: SKIPPED, %s\n' "$1" "$2"
  printf '%-28s SKIPPED, %s\n' "$1" "$2" >>"$logs/summary"
}

# Whether a matching path has changed since the last run that passed. In doubt, one has.
has_changed() { # patterns of .ci/changed
  local paths
  paths=$(.ci/changed "$@") || return 0
  [ -n "$paths" ]
}

# Runs a function of steps in the background. `finish_job` shows its output.
start_job() { # niceness, function, arguments...
  # In a process group of its own, so that `stop_jobs` can end all of it.
  set -m
  (
    renice -n "$1" -p "$BASHPID" >/dev/null || true
    "${@:2}"
  ) >"$logs/job-$2" 2>&1 &
  jobs[$2]=$!
  set +m
}

finish_job() { # function
  local status=0
  wait "${jobs[$1]}" || status=$?
  unset "jobs[$1]"
  cat "$logs/job-$1"
  [ "$status" = 0 ] || exit "$status"
}

stop_jobs() {
  local job
  for job in "${!jobs[@]}"; do
    kill -- "-${jobs[$job]}" 2>/dev/null || true
    printf '\n=== output of %s so far\n' "$job"
    cat "$logs/job-$job"
  done
}

# Runs `cargo test`, and keeps the times for the report.
timed_tests() { # arguments of cargo test
  cargo test --config "target.'cfg(all())'.runner='$PWD/.ci/timed-test'" "$@" | tee -a "$logs/tests"
}

report() {
  if [ -s "$logs/tests" ]; then
    printf '\n=== slowest tests\n'
    sed -nE 's/^test (.*) \.\.\. .* <([0-9]+)\.[0-9]+s>$/\2 \1/p' "$logs/tests" | sort -rn |
      awk 'NR <= 20 { printf "    %5ds %s\n", $1, $2 }'
  fi
  printf '\n=== summary, %ds\n' $((SECONDS - began))
  [ ! -f "$logs/summary" ] || sed 's/^/    /' "$logs/summary"
  # A job's failure may lie far above, behind the output of other jobs.
  grep -hs -E 'FAILED|Expired|The command printed' -A 3 "$logs"/job-* | tail -n 30 || true
}
