# shellcheck shell=bash
# Builds a disk image with the packages of Debian 12's genericcloud image, without a loop device.
# Like that image, it has no container runtime and no Kubernetes. Its boot loader is SYSLINUX, because GRUB needs a device.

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

# build_guest ARCHIVE FOLDER: creates FOLDER.qcow2 and FOLDER-slow-clock.qcow2.
build_guest() {
  local root=$2/root
  install_debian_packages / dosfstools dpkg-dev e2fsprogs fdisk mtools qemu-utils syslinux syslinux-common
  rm -rf "$2"
  mkdir -p "$root"
  install_system "$root"
  add_package_sources "$root"
  preload_images "$1" "$root"
  configure_guest "$root"
  add_clock_service "$root"
  write_disk "$root" "$2/disk"
  write_image "$2/disk" "$2.qcow2"
  # An API server has fixed timeouts, which an emulated CPU misses at every start. A kernel that overestimates the CPU's
  # frequency has a slow monotonic clock: with 2 GHz, each timeout in the guest is five times as long.
  write_image "$2/disk" "$2-slow-clock.qcow2" tsc_early_khz=10000000
  rm -rf "$2"
}

# Debian lists the packages of all its cloud images in one metapackage. The pattern omits those that genericcloud lacks.
list_cloud_packages() {
  apt-cache depends debian-cloud-images-packages | sed -n 's/^ *Depends: //p' |
    grep -Evx 'amazon-.*|awscli|chrony|google-.*|grub-.*|hyperv-daemons|linux-image-amd64|python3-boto|rsyslog|waagent'
}

# install_system ROOT
install_system() {
  local packages
  mapfile -t packages < <(list_cloud_packages)
  [ "${#packages[@]}" -gt 0 ] || die "APT does not know the package debian-cloud-images-packages."
  bootstrap_debian "$1" ca-certificates
  copy_download_settings "$1"
  # This policy prevents packages from starting their services on this machine.
  install "$cloud/os/usr/sbin/policy-rc.d" "$1/usr/sbin/"
  # These settings save an emulated CPU minutes in each boot and installation.
  mkdir -p "$1/etc/initramfs-tools/conf.d"
  printf 'MODULES=list\nCOMPRESS=gzip\n' >"$1/etc/initramfs-tools/conf.d/guest"
  echo force-unsafe-io >"$1/etc/dpkg/dpkg.cfg.d/guest"
  echo 'man-db man-db/auto-update boolean false' | chroot "$1" debconf-set-selections
  install_debian_packages "$1" initramfs-tools systemd-sysv systemd-timesyncd dbus
  printf '%s\n' virtio_pci virtio_blk >>"$1/etc/initramfs-tools/modules"
  install_debian_packages "$1" "${packages[@]}" python3-cffi-backend
  rm "$1/usr/sbin/policy-rc.d"
}

# add_package_sources ROOT: the repository of `cloud packages` lacks the dependencies of its packages, so a folder has them.
add_package_sources() {
  mkdir -p "$1/srv/debian/partial"
  # The package systemd-resolved has replaced this file with a link.
  cp --remove-destination /etc/resolv.conf "$1/etc/"
  run_apt "$1" install --yes --no-install-recommends --download-only --option Dir::Cache::Archives=/srv/debian \
    containerd keepalived
  rm "$1"/srv/debian/{containerd,runc,keepalived}_*.deb
  (cd "$1/srv/debian" && dpkg-scanpackages . >Packages)
  printf 'deb [trusted=yes] %s ./\n' file:/srv/debian http://172.18.0.1:8080/debian >"$1/etc/apt/sources.list"
}

# preload_images ARCHIVE ROOT: the guest has no registry, so it gets the images of the node image.
preload_images() {
  # The network plugin of the tests runs pod-network on the node.
  tar --extract --file "$1" --directory "$2" ./var/lib/containerd ./usr/local/bin/pod-network
  mkdir -p "$2/etc/cni/net.d"
}

# configure_guest ROOT
configure_guest() {
  rm -rf "$1"/etc/{apt/apt.conf.d/docker-*,cloud/cloud.cfg.d/90_dpkg.cfg,ssh/ssh_host_*} "$1"/var/{cache/apt,lib/apt/lists}
  # The guest must contact nothing outside the test network.
  cat >"$1/etc/cloud/cloud.cfg.d/99-guest.cfg" <<END
datasource_list: [NoCloud, None]
apt: {preserve_sources_list: true}
ssh_genkeytypes: [ed25519]
END
  echo 'FallbackDNS=' >>"$1/etc/systemd/resolved.conf"
  ln -sf ../run/systemd/resolve/stub-resolv.conf "$1/etc/resolv.conf"
  chroot "$1" systemctl mask apt-daily.timer apt-daily-upgrade.timer systemd-timesyncd.service
  chroot "$1" systemctl enable systemd-networkd
  # Without a default, cloud-init fails to set its own locale.
  echo LANG=C.UTF-8 >"$1/etc/default/locale"
  : >"$1/etc/machine-id"
}

# add_clock_service ROOT: with a slow clock, the date must still be correct, or new certificates would not be valid yet.
add_clock_service() {
  cat >"$1/etc/systemd/system/correct-date.service" <<'END'
[Unit]
ConditionKernelCommandLine=tsc_early_khz
[Service]
ExecStart=sh -ec 'while sleep 10; do date --set @$$(cat /sys/class/rtc/rtc0/since_epoch) >/dev/null; done'
[Install]
WantedBy=multi-user.target
END
  chroot "$1" systemctl enable correct-date
}

# write_disk ROOT FILE: a FAT partition with the boot loader and the kernel, and the root file system.
write_disk() {
  truncate --size 4G "$2"
  printf 'start=1MiB, size=127MiB, type=6, bootable\nstart=128MiB\n' | sfdisk "$2"
  dd if=/usr/lib/syslinux/mbr/mbr.bin of="$2" conv=notrunc
  mkfs.fat -F 16 --offset 2048 "$2" $((127 * 1024))
  syslinux --offset $((1 << 20)) --install "$2"
  mcopy -i "$2@@1M" "$1"/boot/vmlinuz-* ::linux
  mcopy -i "$2@@1M" "$1"/boot/initrd.img-* ::initrd
  mkfs.ext4 -F -d "$1" -E offset=$((128 << 20)) "$2" $((4096 - 128))M
}

# write_image DISK IMAGE [KERNEL_OPTION]
write_image() {
  local options='root=/dev/vda2 rw console=ttyS0 mitigations=off systemd.default_timeout_start_sec=900'
  # QEMU translates a program again at each new address, and Go reads the time too often for QEMU's other clock sources.
  options+=' norandmaps tsc=reliable clocksource=tsc'
  echo "DEFAULT linux initrd=initrd $options ${3:-}" | mcopy -o -i "$1@@1M" - ::syslinux.cfg
  qemu-img convert -O qcow2 "$1" "$2"
}
