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

# The reader waits for the gateway, and fences the node that the output has named.
sleep() {
	until test -S ../tmp/pstorage-nbd.sock; do command sleep 0.1; done
}
. ../steps.sh

kill -INT $dev
wait $dev
