# Checks health and exits while DNS is silent. The resolver is the suite's own, in a namespace with only a loopback device.
unshare -rnm true || { echo "left out: dns, because it needs namespaces"; exit; }
use_addon
PYTHONPATH=$here/rig exec unshare -rnm python3 -Bu "$here/hosting/dns.py"
