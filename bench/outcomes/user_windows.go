package main

import "syscall"

// runAs is never called on Windows, which has no root user.
func runAs(uint32) *syscall.SysProcAttr { return nil }
