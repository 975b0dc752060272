<!-- A network for the VMs of a single host, with DNS and without DHCP. -->
<network>
  <name>captf</name>
  <!-- libvirt adds no firewall rules to an open network. The hook "firewall" adds them. -->
  <forward mode="open"/>
  <bridge name="virbr-captf" stp="off"/>
  <ip address="192.168.200.1" prefix="24"/>
</network>
