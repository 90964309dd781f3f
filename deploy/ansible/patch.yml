# Patches and reboots the hosts of the group `patroni`, one at a time and the primary's last.
# docs/getting-started/unattended.md describes the variables.
- name: Check the cluster
  hosts: patroni
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check that the cluster is healthy
      ansible.builtin.script: healthy
      register: before
      changed_when: false
      check_mode: false
      ignore_unreachable: true

    - name: Require all hosts but the reporting ones
      when: before is unreachable and patroni_role | default('') != 'reporting'
      ansible.builtin.fail:
        msg: "{{ before.msg }}"

    - name: Leave out a reporting host that is off
      when: before is unreachable
      ansible.builtin.meta: end_host

    - name: Check that a standby can take over
      when: before.stdout_lines[-2] == 'leader'
      ansible.builtin.command: patronictl switchover --force --dry-run
      changed_when: false
      check_mode: false

    - name: Group the hosts by role
      ansible.builtin.group_by:
        key: patroni_{{ before.stdout_lines[-2] }}
      # Keeps the order of the inventory.
      throttle: 1
      changed_when: false

- name: Patch one host at a time
  hosts: patroni_other:patroni_leader
  become: true
  gather_subset: ['!all', '!min', pkg_mgr]
  serial: 1
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
  tasks:
    - &wait
      name: Wait until the cluster is healthy
      ansible.builtin.script: healthy {{ before.stdout_lines[-1] }}
      register: health
      until: health.rc == 0
      retries: "{{ (patroni_heal_timeout | default(600) | int / 5) | round(0, 'ceil') | int }}"
      delay: 5
      changed_when: false
      check_mode: false

    - &switch
      name: Move the primary to another host
      when: health.stdout_lines[-2] == 'leader'
      ansible.builtin.command: patronictl switchover --force --strict
      register: switchover

    - &switched
      <<: *wait
      name: Wait until this host is a standby
      when: switchover is changed
      until: health.rc == 0 and health.stdout_lines[-2] == 'other'

    - name: Upgrade the packages with apt
      when: ansible_facts.pkg_mgr == 'apt'
      ansible.builtin.apt:
        update_cache: true
        upgrade: safe

    - name: Upgrade the packages with dnf
      when: ansible_facts.pkg_mgr != 'apt'
      ansible.builtin.dnf:
        name: '*'
        state: latest

    # Another host can have failed during the upgrade, and this one can have been promoted.
    - *wait
    - *switch
    - *switched

    - name: Reboot
      ansible.builtin.reboot:
        reboot_command: "{{ patroni_reboot_command | default(omit) }}"
        reboot_timeout: "{{ [patroni_heal_timeout | default(0) | int, 1800] | max }}"

    - *wait
