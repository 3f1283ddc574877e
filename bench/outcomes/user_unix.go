//go:build unix

package main

import "syscall"

// runAs returns the attributes of a process that has the given user and group ID.
func runAs(id uint32) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: id, Gid: id}}
}
