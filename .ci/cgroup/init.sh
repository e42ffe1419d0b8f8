#!/bin/bash
# The guest's first process. It runs each script that arrives on the second serial port, and answers with its status.
export PATH=/bin
[ $$ = 1 ] || exit 1
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mount -t cgroup2 cgroup /sys/fs/cgroup
echo +memory >/sys/fs/cgroup/cgroup.subtree_control
# Sockets get the buffers that they would have on Ethernet, in a machine of 16 GiB.
ip link set lo mtu 1500 up
echo 190000 253000 380000 >/proc/sys/net/ipv4/tcp_mem
ulimit -n 65536
cd /tmp || exit
box=/sys/fs/cgroup/box

# Ends before the TIMEOUT of guest.py, so that the other cases still run.
retry() { # command...
  local end=$((SECONDS + 500))
  while [ $SECONDS -lt $end ]; do
    "$@" >/dev/null 2>&1 && return
    sleep 0.5
  done
  "$@"
}

new_container() { # limit
  if [ -d $box ]; then echo 1 >$box/cgroup.kill && retry rmdir $box; fi
  rm -rf /tmp/*
  mkdir $box && echo "$1" >$box/memory.max
}

# Other files are in memory, and count towards the limit of the container that writes them.
new_disk() { # directory
  local device=/dev/nvme0n1
  [ -b $device ] || device=/dev/sda
  if grep -q "^$device " /proc/mounts; then umount $device || return; fi
  mkdir -p "$1" && mke2fs $device >/dev/null && mount -t ext4 $device "$1"
}

# Replaces the shell, so that `inside COMMAND &` leaves the command's process ID in $!.
inside() { # command...
  echo 0 >$box/cgroup.procs && exec "$@"
}

# Sizes are in MiB.
usage() {
  awk 'NF == 1 { printf "peak=%d ", $1 / 1048576 }
    /^(anon|kernel|sock|shmem) / { printf "%s=%d ", $1, $2 / 1048576 }
    /^oom_kill / { print $1 "=" $2 }' $box/memory.{peak,stat,events}
}

# Writes values of 130 kB without the slow emulated network. SETRANGE would leave their pages untouched.
fill() { # port, hash tag, count
  head -c 130000 /dev/urandom | redis-cli -e -p "$1" -x set "{$2}" &&
    timeout 300 redis-benchmark -p "$1" --csv -r 100000000 -n "$3" -P 16 -c 1 bitop not "{$2}__rand_int__" "{$2}"
}

exec </dev/ttyS1
exec >/dev/ttyS1 2>&1
stty raw -echo
trap : PIPE
while printf '\0%d\0' $? && IFS= read -r -d '' script; do eval "$script" </dev/null; done
