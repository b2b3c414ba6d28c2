# shellcheck shell=bash disable=SC2154  # sourced after host.sh
# An S3 server for backups: SeaweedFS on the loopback interface of the lab's network.

# From 4.12 to 4.20, an idle `weed server` uses a whole core: https://github.com/seaweedfs/seaweedfs/issues/9045
seaweedfs_version=4.09
seaweedfs=$cache/seaweedfs-$seaweedfs_version

# Prints the path of `weed`, from PATH or else from conda-forge.
install_seaweedfs() {
  command -v weed && return
  [ -x "$seaweedfs/bin/weed" ] || micromamba create -q -y -p "$seaweedfs" -c conda-forge "seaweedfs=$seaweedfs_version" >&2
  echo "$seaweedfs/bin/weed"
}

# Starts an empty server with the bucket `backups`, and prints the variables that give access to it.
s3_up() {
  local weed secret
  weed=$(install_seaweedfs)
  secret=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')
  s3_down
  mkdir -p "$dir/s3"
  echo "{\"identities\":[{\"name\":\"lab\",\"credentials\":[{\"accessKey\":\"lab\",\"secretKey\":\"$secret\"}],\"actions\":[\"Admin\"]}]}" >"$dir/s3/s3.json"
  serve s3 "$weed" server -dir="$dir/s3" -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.raftHashicorp -master.volumeSizeLimitMB=256 \
    -volume.port=9340 -s3 -s3.config="$dir/s3/s3.json"
  wait_for 120 'the S3 server' inside curl -sf -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u "lab:$secret" http://127.0.0.1:8333/backups
  printf '%s\n' AWS_ACCESS_KEY_ID=lab "AWS_SECRET_ACCESS_KEY=$secret" AWS_ENDPOINT_URL=http://127.0.0.1:8333 AWS_ALLOW_HTTP=true
}

s3_down() {
  kill_cgroup service-s3
  rm -rf "$dir/s3"
}
