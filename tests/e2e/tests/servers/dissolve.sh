# One host with two devices. The second one also has a user's file.
loop first
loop second
init() { on a init host --address 127.0.0.1 --yes --disk "$@"; }
init $first $second
echo mine >"$(findmnt -no TARGET $second)/notes"
on a dissolve --dry-run | grep "the file system on $first"
on a dissolve --confirm "$(on a dissolve --dry-run --json | jq -r .confirmation)" | grep 'stays mounted'
test -z "$(wipefs $first)$(findmnt $first || :)"
test "$(ls "$(findmnt -no TARGET $second)" | xargs)" = 'lost+found notes'
test "$(wc -l <a/fstab)" = 1
init $first
