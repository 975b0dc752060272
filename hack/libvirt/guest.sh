# shellcheck shell=bash
# Turns the node image of ../cluster/cloud into a stand-in for Debian's cloud image, without a loop device.
# Like that image, it has cloud-init, Netplan and systemd-resolved, but no container runtime and no Kubernetes.

# print_guest VERSION
print_guest() {
  local archive=$cloud/node-$1.tar
  local input
  [ -f "$archive" ] || die "There is no node image for \"$1\". Build it with: cloud node VERSION"
  for input in "$archive" "${BASH_SOURCE[0]}"; do
    [ "$home/guest-$1.done" -nt "$input" ] || rm -f "$home/guest-$1.done"
  done
  once "guest-$1" build_guest "$archive" "$home/guest-$1"
  echo "$home/guest-$1.qcow2"
}

# build_guest ARCHIVE FOLDER: creates FOLDER.qcow2.
build_guest() {
  local root=$2/root
  install_debian_packages / dosfstools e2fsprogs fdisk mtools qemu-utils syslinux syslinux-common
  rm -rf "$2"
  mkdir -p "$root"
  tar --extract --file "$1" --directory "$root"
  mkdir -p "$root/etc/initramfs-tools/conf.d"
  printf 'MODULES=list\nCOMPRESS=gzip\n' >"$root/etc/initramfs-tools/conf.d/guest"
  install_debian_packages "$root" initramfs-tools udev netplan.io python3-cffi-backend
  printf '%s\n' virtio_pci virtio_blk >>"$root/etc/initramfs-tools/modules"
  install_debian_packages "$root" linux-image-cloud-amd64 systemd-resolved
  import_images "$root"
  remove_kubernetes "$root"
  configure_guest "$root"
  write_disk "$root" "$2/disk"
  qemu-img convert -O qcow2 "$2/disk" "$2.qcow2"
  rm -rf "$2"
}

# configure_guest ROOT
configure_guest() {
  rm -rf "$1"/etc/cloud/cloud-init.disabled "$1"/etc/cloud/cloud.cfg.d/90_dpkg.cfg "$1"/var/{cache/apt,lib/apt/lists}
  # The guest must contact nothing outside the test network.
  printf 'datasource_list: [NoCloud, None]\nssh_genkeytypes: []\n' >"$1/etc/cloud/cloud.cfg.d/99-guest.cfg"
  echo 'apt: {preserve_sources_list: true}' >>"$1/etc/cloud/cloud.cfg.d/99-guest.cfg"
  echo 'deb [trusted=yes] http://172.18.0.1:8080/debian/ /' >"$1/etc/apt/sources.list"
  echo 'FallbackDNS=' >>"$1/etc/systemd/resolved.conf"
  chroot "$1" systemctl mask apt-daily.timer apt-daily-upgrade.timer
  : >"$1/etc/machine-id"
  chroot "$1" systemctl unmask systemd-{modules-load,sysctl}.service
  chroot "$1" systemctl enable systemd-networkd
}

# import_images ROOT: the guest has no registry, and an emulated CPU would need minutes for the import.
import_images() {
  unshare --mount --net --pid --kill-child --mount-proc="$1/proc" chroot "$1" sh -ec '
    containerd &
    ctr --connect-timeout 2m version
    node-images
    kill $!
    wait'
  rm "$1"/kind/images/*.tar
}

# remove_kubernetes ROOT: the imported images stay in /var/lib/containerd.
remove_kubernetes() {
  chroot "$1" systemctl disable containerd kubelet node-images
  chroot "$1" dpkg --purge containerd runc containernetworking-plugins keepalived
  rm -rf "${1:?}"/{usr/bin/kube*,etc/systemd/system/kubelet.service*,etc/containerd,opt/cni,usr/sbin/policy-rc.d}
}

# write_disk ROOT FILE: a FAT partition with the boot loader and the kernel, and the root file system.
write_disk() {
  local options='root=/dev/vda2 rw console=ttyS0 mitigations=off systemd.default_timeout_start_sec=900'
  truncate --size 4G "$2"
  printf 'start=1MiB, size=127MiB, type=6, bootable\nstart=128MiB\n' | sfdisk "$2"
  dd if=/usr/lib/syslinux/mbr/mbr.bin of="$2" conv=notrunc
  mkfs.fat -F 16 --offset 2048 "$2" $((127 * 1024))
  syslinux --offset $((1 << 20)) --install "$2"
  mcopy -i "$2@@1M" "$1"/boot/vmlinuz-* ::linux
  mcopy -i "$2@@1M" "$1"/boot/initrd.img-* ::initrd
  echo "DEFAULT linux initrd=initrd $options" | mcopy -i "$2@@1M" - ::syslinux.cfg
  mkfs.ext4 -F -d "$1" -E offset=$((128 << 20)) "$2" $((4096 - 128))M
}
