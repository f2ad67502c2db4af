# Uses the npm package as a newcomer does: with each package manager, in a bundle, under test runners, in a TypeScript project of Colyseus, and by the tutorial.
# Owns: packing, and installing under target/package. Does not own: the checks (`package/`). Invariant: what cannot be installed fails.
(($#)) || set -- tools template tutorial
for check in "$@"; do
  [[ -f $here/walkthroughs/package/$check.test.mjs ]] || usage "[tools|template|tutorial]..."
done

unset NAPI_RS_NATIVE_LIBRARY_PATH
(cd "$root/bindings/node" && npm run --silent pack -- "$addon" >/dev/null) || exit 1
QUORATE_TEST_TARBALL=$(echo "$root"/bindings/node/npm/quorate-[0-9]*.tgz)
export QUORATE_TEST_TARBALL

mirror package cluster-tests/walkthroughs/package/packages.json
unpack_tarballs "$QUORATE_TEST_TARBALL"
cp -r "$here"/walkthroughs/package/template/* . || exit 1
for check in "$@"; do
  if timeout 600 node --test-reporter=spec "$here/walkthroughs/package/$check.test.mjs"; then passed=$((passed + 1)); else failed=$((failed + 1)); fi
done
conclude
