# Two nodes with HA resources.
create_cluster 1 2 2:1
pstorage set-config mds.failover.budget=20s
mkdir -p ocf/resource.d/test
export OCF_ROOT=$PWD/ocf
cat >ocf/resource.d/test/Service <<END
#!/bin/sh
state=$PWD/ocf/\$OCF_RESOURCE_INSTANCE.\$OCF_RESKEY_CRM_meta_on_node
[ ! -e $PWD/missing.\$OCF_RESKEY_CRM_meta_on_node ] || exit 5
case \$1 in
start) [ ! -e $PWD/broken ] && touch \$state ;;
stop) rm -f \$state ;;
monitor) [ -e \$state ] || exit 7 ;;
esac
END
printf '#!/bin/sh\ngrep -q action=monitor\n' >bin/fence_broken
chmod +x ocf/resource.d/test/Service bin/fence_broken
start_agent 1
start_agent 2

pair() { echo "<nvpair id=\"$1\" name=\"$1\" value=\"$2\"/>"; }

# configure PROPERTIES META_ATTRIBUTES [NODES [RESOURCES]] loads a configuration with the resource `app`.
configure() {
	cat >cib.xml <<-END
		<cib validate-with="pacemaker-3.9"><configuration>
		<crm_config><cluster_property_set id="properties">$1</cluster_property_set></crm_config>
		<nodes>${3:-}</nodes><resources>${4:-}<primitive id="app" class="ocf" provider="test" type="Service">
		<meta_attributes id="meta">$2</meta_attributes></primitive></resources><constraints/>
		</configuration></cib>
	END
	pstorage ha import --replace cib.xml
}

# Changes the configuration with a sed script, through the commands of the advice.
edit_configuration() {
	follow 'ha export' | sed -E "$1" >edited.xml
	follow 'ha import' FILE=edited.xml
}

is_running() { reporter='pstorage ha status' await status_is 'any(.resources[]; .name == "app" and .state == "running")'; }

case_node-fenced() {
	pstorage node fence h2
	appears
	follow unfence
	clears
}

case_fencing() {
	pstorage volume create vm --size 1M
	start_gateway --node h2
	io vm 'write 0 4k'
	io vm 'sleep 1000000' &
	qemu-io -f raw 'nbd+unix:///vm?socket=nbd.sock' -c 'write 0 4k' -c 'sleep 1000000' >guest.log &
	await status_is '.volumes.attached == 1'
	kill -STOP $gateway
	stop_cs 1 2
	pstorage node fence h2 --timeout 1 || :
	appears 'none of the chunk servers'
	kill -KILL $gateway
	follow powered-off
	clears
	start_cs 1 2
	pstorage node unfence h2
	is_healthy
}

case_ha-down() {
	touch broken
	configure '' ''
	appears
	follow 'ha status' | grep app || :
	rm broken
	follow 'ha cleanup'
	clears
	is_running
}

case_ha-not-installed() {
	touch missing.h2
	configure '' ''
	pstorage ha cleanup app
	appears 'can run only on h1'
	rm missing.h2
	follow 'ha cleanup'
	clears
}

case_ha-evaluation() {
	configure "$(pair stonith-enabled false)" ''
	appears
	edit_configuration '/stonith-enabled/d'
	clears
}

case_ha-no-freeze() {
	configure "$(pair no-quorum-policy freeze)" "$(pair priority 0)"
	appears fence-with=storage
	edit_configuration 's/name="priority" value="0"/name="fence-with" value="storage"/'
	clears
}

case_ha-no-fence-device() {
	configure '' "$(pair fence-with power)"
	appears fence-with=storage
	edit_configuration 's/value="power"/value="storage"/'
	clears
}

case_ha-unseen-node() {
	configure '' "$(pair fence-with power)" '<node id="h3" uname="h3"/>'
	appears 'remove such nodes'
	edit_configuration '/uname="h3"/d'
	clears
}

case_ha-shut-down() {
	configure '' ''
	is_running
	pstorage shutdown
	appears
	follow startup
	clears
	is_running
}

case_ha-fenced-node() {
	local reporter='pstorage ha status'
	configure '' ''
	await status_is '[.nodes[] | select(.state == "online")] | length == 2'
	pstorage node fence h2
	appears
	follow unfence
	clears
}

case_ha-not-enrolled() {
	configure '' ''
	pstorage volume create disk --size 1M
	pstorage vhost-user disk --node h2 --socket vhost.sock >vhost.log 2>&1 &
	local vhost=$!
	await grep -q Serving vhost.log
	reporter='pstorage ha status' await status_is '[.nodes[] | select(.state == "online")] | length == 2'
	# A node that holds nothing is not fenced.
	pstorage lock run --node h2 held -- sh -c 'touch held; exec sleep infinity' &
	await test -e held
	kill -STOP "${agent[2]}"
	await grep -q 'the gateway returns once' vhost.log
	kill -STOP $vhost
	stop_agent 2 KILL
	start_agent 2
	appears
	advises "see the manager's log"
	await grep -q 'a gateway has not returned' agent2.log
	kill -CONT $vhost
	clears
	kill $vhost
}

case_no-witness() {
	appears
	for n in 2 3; do
		host=h$n follow 'mds create' ADDR=127.0.0.$n DIR=mds$n
		host=h$n follow 'mdsd start'
	done
	clears
}

case_ha-fencing() {
	local device="<primitive id=\"switch\" class=\"stonith\" type=\"fence_broken\">
		<instance_attributes id=\"parameters\">$(pair pcmk_host_list 'h1 h2')</instance_attributes></primitive>"
	configure '' '' '' "$device"
	is_running
	reporter='pstorage ha status' await status_is '[.nodes[] | select(.state == "online")] | length == 2'
	pstorage ha move app h2 || :
	kill -STOP "${agent[2]}" $(pgrep -P "${agent[2]}")
	appears
	follow 'ha history'
	follow powered-off
	clears
	is_running
}
