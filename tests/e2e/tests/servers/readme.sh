# Runs the README's first steps as printed, in a checkout that has only its tracked files and the binary.
mkdir -p checkout/target/release home
cp -r "$SOURCE/README.md" "$SOURCE/docs" checkout
cp "$P" checkout/target/release/pstorage
export HOME=$PWD/home
unset PSTORAGE_FIND_BY PSTORAGE_NAME
mkdir etc tmp
export PSTORAGE_CONFIG=$PWD/etc
cd checkout

# A guest would run for ever, so the soak test `volume-examples` covers that line. The steps use fixed names below /tmp.
sed -n '/^## First steps/,/^## Limits/p' README.md | sed -n '/^```sh/,/^```$/p' | grep -v '^```\|^qemu-system' |
	sed "s|/tmp/|../tmp/|g" >../steps.sh
grep -q 'ha add' ../steps.sh

grep '^cargo run --release -- dev ' README.md
target/release/pstorage dev >../dev.log 2>&1 &
dev=$!
until grep -q ' is ready ' ../dev.log; do
	kill -0 $dev
	sleep 0.1
done

# A second may be too short on a busy machine, so each pause lasts until what the reader waits for has happened.
sleep() {
	if pstorage -c dev node list | grep fenced; then
		until pstorage -c dev ha status | grep 'clock.*dev-host[23]'; do command sleep 0.1; done
	else
		until test -S ../tmp/pstorage-nbd.sock; do command sleep 0.1; done
	fi
}
. ../steps.sh

kill -INT $dev
wait $dev
