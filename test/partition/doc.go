// Package partition tests a replica that is cut off from its provider. It contains only tests.
//
// The tests drop real packets in a network namespace of their own, because what they check is done
// by the kernel. They need Linux, nft, ip and unshare, but not root if user namespaces are allowed.
package partition
