# The security group and the IAM roles of the nodes.

# The cloud controller manager adds rules to this group. Inline rules would remove them, so the rules are separate.
resource "aws_security_group" "nodes" {
  name   = "${local.name}-nodes"
  vpc_id = local.vpc_id
  tags   = local.owned
}

resource "aws_vpc_security_group_ingress_rule" "from_nodes" {
  security_group_id            = aws_security_group.nodes.id
  referenced_security_group_id = aws_security_group.nodes.id
  ip_protocol                  = "-1"
}

resource "aws_vpc_security_group_ingress_rule" "from_balancer" {
  security_group_id            = aws_security_group.nodes.id
  referenced_security_group_id = aws_security_group.api.id
  ip_protocol                  = "tcp"
  from_port                    = local.bind_port
  to_port                      = local.bind_port
}

resource "aws_vpc_security_group_egress_rule" "anywhere" {
  security_group_id = aws_security_group.nodes.id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}

locals {
  roles      = toset(["control-plane", "worker"])
  parameters = "arn:${data.aws_partition.this.partition}:ssm:${var.region}:${local.account}:parameter/captf/${local.name}"
}

resource "aws_iam_role" "node" {
  for_each = local.roles
  name     = "${local.name}-${each.key}"

  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
}

resource "aws_iam_instance_profile" "node" {
  for_each = local.roles
  name     = "${local.name}-${each.key}"
  role     = aws_iam_role.node[each.key].name
}

resource "aws_iam_role_policy" "bootstrap" {
  for_each = local.roles
  name     = "bootstrap"
  role     = aws_iam_role.node[each.key].name

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      { Effect = "Allow", Action = "ssm:GetParameter", Resource = "${local.parameters}/${each.key}/*" },
      # Without this, the common policy AmazonSSMManagedInstanceCore would let a worker read the control plane's keys.
      { Effect = "Deny", Action = "ssm:GetParameter*", NotResource = "${local.parameters}/${each.key}/*" },
      # Every process in a node's host network has the role. An instance therefore tags the parameters that it has
      # fetched, which ends the access. The role cannot remove the tag, or add it to the shared parameters of a pool.
      {
        Effect    = "Allow"
        Action    = "ssm:AddTagsToResource"
        Resource  = "${local.parameters}/${each.key}/TerraformMachine/*"
        Condition = { "ForAllValues:StringEquals" = { "aws:TagKeys" = [local.fetched_tag] } }
      },
      {
        Effect    = "Deny"
        Action    = "ssm:GetParameter*"
        Resource  = "*"
        Condition = { Null = { "aws:ResourceTag/${local.fetched_tag}" = "false" } }
      },
    ]
  })
}

resource "aws_iam_role_policy" "pull_images" {
  for_each = local.roles
  name     = "pull-images"
  role     = aws_iam_role.node[each.key].name

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Resource = "*"
      Action = [
        "ecr:BatchCheckLayerAvailability",
        "ecr:BatchGetImage",
        "ecr:GetAuthorizationToken",
        "ecr:GetDownloadUrlForLayer",
      ]
    }]
  })
}

# Pool members disable their own source/destination check when they boot. They cannot change other attributes.
resource "aws_iam_role_policy" "source_dest_check" {
  name = "source-dest-check"
  role = aws_iam_role.node["worker"].name

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = "ec2:ModifyInstanceAttribute"
      Resource = "arn:${data.aws_partition.this.partition}:ec2:${var.region}:${local.account}:instance/*"
      Condition = {
        StringEquals = {
          "aws:ResourceTag/kubernetes.io/cluster/${local.name}" = "owned"
          "ec2:Attribute/SourceDestCheck"                       = "false"
        }
      }
    }]
  })
}

# The cloud controller manager initializes Nodes and manages Services of type LoadBalancer.
resource "aws_iam_role_policy" "cloud_controller" {
  name = "cloud-controller"
  role = aws_iam_role.node["control-plane"].name

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect   = "Allow"
        Resource = "*"
        Action = [
          "autoscaling:Describe*",
          "ec2:AuthorizeSecurityGroupIngress",
          "ec2:CreateSecurityGroup",
          "ec2:CreateTags",
          "ec2:DeleteSecurityGroup",
          "ec2:Describe*",
          "ec2:RevokeSecurityGroupIngress",
          "elasticloadbalancing:*",
        ]
      },
      {
        Effect    = "Allow"
        Resource  = "*"
        Action    = "iam:CreateServiceLinkedRole"
        Condition = { StringEquals = { "iam:AWSServiceName" = "elasticloadbalancing.amazonaws.com" } }
      },
    ]
  })
}
