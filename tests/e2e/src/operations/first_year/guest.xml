<domain type='qemu'>
  <name>vm1</name>
  <uuid>12345678-1234-4234-8234-123456789012</uuid>
  <memory unit='MiB'>16</memory>
  <os><type arch='x86_64'>hvm</type></os>
  <devices>
    <disk type='network' device='disk'>
      <driver name='qemu' type='raw' cache='directsync' discard='unmap' error_policy='stop' rerror_policy='stop'/>
      <source protocol='nbd' name='vm1'><host transport='unix' socket='/run/pstorage/nbd/mycl.sock'/></source>
      <target dev='vda' bus='virtio'/>
    </disk>
    <serial type='file'><source path='/var/log/guest/console' append='on'/></serial>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
  </devices>
</domain>
