# Maps part of the name of a conformance test to the reason why it cannot pass in the lab.
ImageVolume should succeed with pod and pull policy of Always: >-
  It mounts the volume and reads a file, but also expects "Alpine Linux" in the image's /etc/os-release.
  The lab's images are built from Debian.
