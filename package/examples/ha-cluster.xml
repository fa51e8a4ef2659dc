<?xml version="1.0" encoding="UTF-8"?>
<!--
  Four services on five nodes. Each service has a disk on shared storage, an address and a daemon, and prefers a node of
  its own. node5 is the spare. A switched power strip fences a node that fails.

  Try: pstorage ha what-if -x ha-cluster.xml
-->
<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="1" num_updates="0">
  <configuration>
    <crm_config>
      <cluster_property_set id="cib-bootstrap-options">
        <!-- Without a majority, keep what runs and recover nothing. -->
        <nvpair id="quorum-policy" name="no-quorum-policy" value="freeze"/>
        <nvpair id="fencing-enabled" name="stonith-enabled" value="true"/>
      </cluster_property_set>
    </crm_config>

    <nodes>
      <node id="1" uname="node1"/>
      <node id="2" uname="node2"/>
      <node id="3" uname="node3"/>
      <node id="4" uname="node4"/>
      <node id="5" uname="node5">
        <instance_attributes id="node5-attributes">
          <nvpair id="node5-spare" name="spare" value="true"/>
        </instance_attributes>
      </node>
    </nodes>

    <resources>
      <template id="disk" class="ocf" provider="heartbeat" type="Filesystem">
        <instance_attributes id="disk-parameters">
          <nvpair id="disk-fstype" name="fstype" value="xfs"/>
        </instance_attributes>
        <operations>
          <op id="disk-monitor" name="monitor" interval="15s" timeout="40s"/>
        </operations>
      </template>

      <group id="db">
        <primitive id="db-disk" template="disk">
          <instance_attributes id="db-disk-parameters">
            <nvpair id="db-device" name="device" value="/dev/disk/by-label/db"/>
            <nvpair id="db-directory" name="directory" value="/srv/db"/>
          </instance_attributes>
        </primitive>
        <primitive id="db-address" class="ocf" provider="heartbeat" type="IPaddr2">
          <instance_attributes id="db-address-parameters">
            <nvpair id="db-ip" name="ip" value="192.0.2.11"/>
          </instance_attributes>
        </primitive>
        <primitive id="db-daemon" class="systemd" type="postgresql">
          <operations>
            <op id="db-daemon-monitor" name="monitor" interval="10s"/>
          </operations>
        </primitive>
      </group>

      <group id="web">
        <primitive id="web-disk" template="disk">
          <instance_attributes id="web-disk-parameters">
            <nvpair id="web-device" name="device" value="/dev/disk/by-label/web"/>
            <nvpair id="web-directory" name="directory" value="/srv/web"/>
          </instance_attributes>
        </primitive>
        <primitive id="web-address" class="ocf" provider="heartbeat" type="IPaddr2">
          <instance_attributes id="web-address-parameters">
            <nvpair id="web-ip" name="ip" value="192.0.2.12"/>
          </instance_attributes>
        </primitive>
        <primitive id="web-daemon" class="systemd" type="nginx">
          <operations>
            <op id="web-daemon-monitor" name="monitor" interval="10s"/>
          </operations>
        </primitive>
      </group>

      <group id="mail">
        <primitive id="mail-disk" template="disk">
          <instance_attributes id="mail-disk-parameters">
            <nvpair id="mail-device" name="device" value="/dev/disk/by-label/mail"/>
            <nvpair id="mail-directory" name="directory" value="/srv/mail"/>
          </instance_attributes>
        </primitive>
        <primitive id="mail-address" class="ocf" provider="heartbeat" type="IPaddr2">
          <instance_attributes id="mail-address-parameters">
            <nvpair id="mail-ip" name="ip" value="192.0.2.13"/>
          </instance_attributes>
        </primitive>
        <primitive id="mail-daemon" class="systemd" type="dovecot">
          <operations>
            <op id="mail-daemon-monitor" name="monitor" interval="10s"/>
          </operations>
        </primitive>
      </group>

      <group id="queue">
        <primitive id="queue-disk" template="disk">
          <instance_attributes id="queue-disk-parameters">
            <nvpair id="queue-device" name="device" value="/dev/disk/by-label/queue"/>
            <nvpair id="queue-directory" name="directory" value="/srv/queue"/>
          </instance_attributes>
        </primitive>
        <primitive id="queue-address" class="ocf" provider="heartbeat" type="IPaddr2">
          <instance_attributes id="queue-address-parameters">
            <nvpair id="queue-ip" name="ip" value="192.0.2.14"/>
          </instance_attributes>
        </primitive>
        <primitive id="queue-daemon" class="systemd" type="rabbitmq-server">
          <operations>
            <op id="queue-daemon-monitor" name="monitor" interval="10s"/>
          </operations>
        </primitive>
      </group>

      <clone id="fencing">
        <primitive id="power-strip" class="stonith" type="fence_apc_snmp">
          <instance_attributes id="power-strip-parameters">
            <nvpair id="power-strip-ip" name="ip" value="192.0.2.250"/>
            <nvpair id="power-strip-outlets" name="pcmk_host_map" value="node1:1;node2:2;node3:3;node4:4;node5:5"/>
          </instance_attributes>
        </primitive>
      </clone>
    </resources>

    <constraints>
      <rsc_location id="db-home" rsc="db" node="node1" score="50"/>
      <rsc_location id="web-home" rsc="web" node="node2" score="50"/>
      <rsc_location id="mail-home" rsc="mail" node="node3" score="50"/>
      <rsc_location id="queue-home" rsc="queue" node="node4" score="50"/>
      <!-- If both are about to start, the database goes first. -->
      <rsc_order id="db-before-web" first="db" then="web" kind="Optional"/>
    </constraints>

    <rsc_defaults>
      <meta_attributes id="resource-defaults">
        <nvpair id="default-stickiness" name="resource-stickiness" value="100"/>
        <!-- The third failure within ten minutes of the one before moves a service to another node. -->
        <nvpair id="default-threshold" name="migration-threshold" value="3"/>
        <nvpair id="default-failure-timeout" name="failure-timeout" value="10min"/>
      </meta_attributes>
    </rsc_defaults>
    <op_defaults>
      <meta_attributes id="operation-defaults">
        <nvpair id="default-timeout" name="timeout" value="60s"/>
      </meta_attributes>
    </op_defaults>
  </configuration>
</cib>
