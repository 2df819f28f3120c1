# Helper functions for the sessions in tests/compat. bash sources this file before each command.
# SERVER is the URL of a replica, PKI the CA's directory, and NS the session's namespace.

# Runs a self-terminating command in the background, with its output in a file: `follow FILE COMMAND...`.
follow() {
  local file=$1
  shift
  : > "$file"
  "$@" >> "$file" 2>&1 &
  echo $! > "$file.pid"
}

# Waits until a file contains a string: `seen FILE TEXT`.
seen() {
  for _ in $(seq 300); do
    grep -qF -- "$2" "$1" 2> /dev/null && return 0
    sleep 0.1
  done
  echo "$1 did not contain: $2"
  cat "$1"
  return 1
}

# Stops the command that `follow` started, and waits until it has exited.
unfollow() {
  local pid
  pid=$(cat "$1.pid")
  # shellcheck disable=SC2046
  kill "$pid" $(pgrep -P "$pid") 2> /dev/null
  for _ in $(seq 100); do
    kill -0 "$pid" 2> /dev/null || return 0
    sleep 0.1
  done
}

# Prints a base64-decoded `*-data` field of the kubeconfig.
part() {
  sed -n "s/^ *$1-data: //p" "$KUBECONFIG" | base64 -d
}

# curl as the administrator: `api PATH ...`.
api() {
  local path=$1
  shift
  [ -f "$HOME/admin.key" ] || {
    part certificate-authority > "$HOME/ca.crt"
    part client-certificate > "$HOME/admin.crt"
    part client-key > "$HOME/admin.key"
  }
  curl -sS --max-time 20 --cacert "$HOME/ca.crt" --cert "$HOME/admin.crt" --key "$HOME/admin.key" "$@" "$SERVER$path"
}

# Prints the response's status code, then its body: `call_api METHOD PATH ...`.
call_api() {
  local method=$1 path=$2
  shift 2
  [ "$method" = HEAD ] && set -- -I "$@" || set -- -X "$method" "$@"
  api "$path" -o body.$$ -w '%{http_code}\n' "$@"
  [ ! -f body.$$ ] || cat body.$$
  echo
  rm -f body.$$
}

# Like `call_api`, with a request body: `send METHOD PATH MEDIA BODY ...`.
send() {
  local method=$1 path=$2 media=$3 body=$4
  shift 4
  call_api "$method" "$path" -H "Content-Type: $media" --data-binary "$body" "$@"
}

# Prints one response header of a GET: `header NAME PATH ...`.
header() {
  local name=$1 path=$2
  shift 2
  api "$path" -o /dev/null -D - "$@" | tr -d '\r' | grep -i "^$name:" | sed 's/^[^:]*: *//'
}

# Prints the first string field with this name in a response: `field NAME < body`.
field() {
  grep -o "\"$1\":\"[^\"]*\"" | head -1 | cut -d'"' -f4
}
