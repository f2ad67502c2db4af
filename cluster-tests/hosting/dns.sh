# Checks health and exits while DNS is silent. The resolver is the suite's own, in a namespace with only a loopback device.
reason=$("$here/rig/network" check) || { echo "left out: dns, because $reason"; exit 0; }
use_addon
PYTHONPATH=$here/rig exec "$here/rig/network" enter python3 -Bu "$here/hosting/dns.py"
