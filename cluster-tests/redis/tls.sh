# Redis clients connect by rediss:// with a user and a password, and find another node when theirs is killed. Also checks new certificate
# files, client certificates, HTTPS and the unix socket, with real tools. QUORATE_TEST_USER names the user; the default is `app`.
# Owns: the clients' installation. Does not own: the checks (clients/tls.py). Words choose checks by name.
install_clients
exec env PYTHONPATH="$here/rig:$cache/py8" python3 -B "$here/redis/clients/tls.py" "$PWD" "$@"
