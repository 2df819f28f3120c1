# Flags of `stoa agent`, without the leading dashes. `stoa agent --help` lists them.
data-dir: /var/lib/stoa-agent

# Any one server is enough; the agent discovers the others.
server: [https://127.0.0.1:7443]

# Required on the first start: the content of DATA_DIR/tokens/agent on a server.
# token: ...

# attribute: {rack: r1}
