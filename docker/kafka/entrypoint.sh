#!/bin/sh
# Write broker properties from KAFKA_* variables, format new data, run the broker.
# KAFKA_LOG_DIRS is log.dirs: "_" stands for ".", "__" for "_", "___" for "-".
set -eu

: "${CLUSTER_ID:?name the cluster: 22 characters of URL-safe base64}"
properties=/tmp/server.properties
env | while IFS='=' read -r name value; do
  case "$name" in
    KAFKA_HEAP_OPTS) ;;
    KAFKA_*)
      key=$(printf '%s' "${name#KAFKA_}" | sed 's/___/-/g; s/__/:/g; s/_/./g; s/:/_/g')
      printf '%s=%s\n' "$(printf '%s' "$key" | tr '[:upper:]' '[:lower:]')" "$value"
      ;;
  esac
done > "$properties"

# Kafka cannot be downgraded, so data keep their version, as those of the embedded broker do.
new_version=4.2.2
unrecorded_version=4.4.0
folders="${KAFKA_LOG_DIRS:-${KAFKA_LOG_DIR:-/tmp/kafka-logs}},${KAFKA_METADATA_LOG_DIR:-}"
folders=$(printf '%s' "$folders" | sed 's/^ *//; s/ *, */,/g')
version=$new_version
IFS=,
for folder in $folders; do
  [ -e "$folder/meta.properties" ] || continue
  record=$folder/kafka-version
  needed=$unrecorded_version
  [ ! -e "$record" ] || needed=$(tr -d '[:space:]' < "$record")
  case "$needed" in
    "$new_version") ;;
    "$unrecorded_version") version=$needed ;;
    *)
      echo "$record says '$needed', but this image runs only Kafka $new_version and" \
        "$unrecorded_version: use the image that made the data; if the file is damaged," \
        "delete it to open the data with Kafka $unrecorded_version" >&2
      exit 1
      ;;
  esac
done
# The record is written first, so that no kill leaves formatted data without it.
for folder in $folders; do
  [ ! -e "$folder/meta.properties" ] || continue
  mkdir -p "$folder"
  echo "$version" > "$folder/kafka-version"
  sync "$folder/kafka-version"
done
unset IFS
echo "starting Kafka $version"

set -- java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dlog4j2.configurationFile=log4j2.properties \
  --sun-misc-unsafe-memory-access=allow --enable-native-access=ALL-UNNAMED \
  -cp "/kafka/libs-$version/*"
"$@" kafka.tools.StorageTool format --ignore-formatted -t "$CLUSTER_ID" -c "$properties"
# Options of the heap are words.
# shellcheck disable=SC2086
exec "$@" $KAFKA_HEAP_OPTS kafka.Kafka "$properties"
